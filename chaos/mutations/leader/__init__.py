"""Rules of mode leader: Raft, shared groups, the state machine and transactions."""
