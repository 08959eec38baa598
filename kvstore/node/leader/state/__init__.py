"""The state machine of leader mode: applies committed entries in the same way on every replica.

shared_state.py            the state of a group
shared_entry.py            applies one entry to it
carried_partitions.py      its set of partitions
group_flush.py             flushes them in turn
group_reclaimer.py         lets them delete outdated rows in turn
partition_state.py         the state of one partition
partition_flusher.py       writes it to disk
apply_batches.py           applies its part of an entry
write_batches.py           puts, deletes and updates
edit_commands.py           edits, such as increments
edit_replies.py            their replies, for retries
transactions.py            the steps of a transaction
open_transactions.py       those that are not finished
one_phase_transactions.py  transactions over several partitions in one entry
fast_paths.py              shortcuts for plain puts
put_buffer.py              puts that are scattered over partitions
"""
