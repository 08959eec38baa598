"""The requests for one partition in leader mode.

partition.py       takes requests, and holds those that wait
admission.py       which writes wait for locks
queued_writes.py   writes that are in no entry yet
expiry_dates.py    converts their dates, after a clock was ahead
reads.py           serves reads by their consistency level
read_results.py    builds their answers
direct_reads.py    reads of an embedded database without a request
spanning.py        requests for several partitions of a group
"""
