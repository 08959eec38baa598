"""The state machine of leader mode: applies committed entries, and writes the result to the engine."""
