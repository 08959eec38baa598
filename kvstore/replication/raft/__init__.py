"""Raft consensus for one group: a leader orders the log, a majority of disks makes it durable.

A few nodes keep copies of one log, while messages are lost, delayed, repeated and reordered, and nodes crash and
restart with what their disks hold. The guarantee: an entry that was once delivered as committed is delivered by every
replica at that index, for ever, as long as a majority of the disks survives; and the log grows while a majority can
communicate. The implementation follows Ongaro's thesis ("Consensus: Bridging Theory and Practice", 2014); section
numbers in comments refer to it.

    event ──► replica.py ──► effects: persist, send, commit, answer reads, set the timer
                  ├── election.py         pre-vote, votes, candidates
                  ├── append.py           proposals, entries, log matching
                  ├── commitment.py       the commit index
                  ├── heartbeats.py       the leader's tick, lost appends
                  ├── lease.py            lease, check-quorum
                  ├── read_index.py       linearizable reads
                  ├── snapshot.py         state for followers far behind
                  ├── leader_transfer.py  planned changes of the leader
                  ├── membership.py       changes of the members, learners
                  ├── quiesce.py          idle groups send no heartbeats
                  ├── contradiction.py    committed entries that the leader lacks
                  └── recovery.py         replicas whose disk was lost

    log.py       entries; reads evicted ones back    follower.py  election timeout, freshness
    leader.py    state and followers of a leader     configuration.py, configuration_log.py  members, quorums
    settings.py  timeouts and limits

Read `messages.py` first, then `effects.py` with the ordering rules between events and effects, then `replica.py`, then
one rule at a time. Each rule is a module of plain functions on the replica; `become_follower`, `become_candidate` and
`become_leader` are the only places where the role changes.

Options of the thesis that are implemented:
- one vote a term, up-to-date logs only, commits of the leader's own term only, an empty entry at the start of each term
  (§3.4–3.6, §6.4);
- pre-vote and check-quorum (§9.6, §6.2); a server that received a message from a leader within the minimum election
  timeout neither votes nor adopts a newer term (§4.2.3), also after a restart, because the lease depends on it;
- pipelined, batched appends; the leader writes to its disk in parallel with its followers and counts itself like one of
  them (§10.2.1); reads by lease or by a round of heartbeats (§6.4, §6.4.1); leader transfer (§3.10);
- learners, and changes of one voter or by joint consensus (chapter 4).

Deviations from the thesis:
- *Heartbeats are not empty appends.* They are a small message of their own, sent at the same time by all groups of a
  node, so that one frame carries those of a thousand groups. They never change the log; their replies show how far it
  got, which repairs lost appends.
- *Log matching* takes one round trip per term, not per entry (a hint in the rejection, as in etcd).
- *Snapshots* are sent in chunks with a cursor that resumes; each chunk is on disk before it is acknowledged. The log
  may stream on beside the snapshot when only the state is damaged.
- *The lease starts when the leader sent its message*, as echoed by the follower, with a margin for clock drift. Once a
  TimeoutNow was sent there is no lease in that term any more, because the election it causes may come late.
- *Followers know how fresh they are* without synchronised clocks: the leader echoes their own clock (follower.py).
- *A lost disk* needs no membership change: the replica comes back as RECOVERING and becomes a voter again (recovery.py,
  with the safety argument).
- *A busy leader sends at once only to a quorum*; the other followers get many entries together
  (../spare_replicas.py).
- *Its read rounds ask only a quorum*, too, and the followers answer them with a short message (read_index.py).
- *Idle groups send nothing* and rely on the liveness of nodes (quiesce.py).
- *Leaders are spread*: a group may have a preferred leader, which gets the leadership once it keeps up; and a leader
  on a drained or slow node transfers to another one (leader_transfer.py).

Not implemented: sessions and exactly-once semantics (the state machine above provides them).
"""
