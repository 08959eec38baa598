"""Models: the operations of a history, and the responses that one copy without faults would give.

`register`        get, put, delete and compare-and-set of one value per key; also knossos' and porcupine's cas-register
`kv`              strings with put, append and get
`mutex`           acquire and release
`multi_register`  several registers read and written by one operation

Leaderless and multi-leader keys have no sequential model. These modules define what the recorded operations mean:

`causal_register`  registers, and for each write the versions that its client had seen
`crdt`             counters and sets

`scenarios`        transactions with interleaved steps, and the conditions that reveal an isolation anomaly
"""
