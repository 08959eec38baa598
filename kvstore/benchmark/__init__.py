"""The load generator of `kvstore bench`. It knows no store, so the project's benchmarks also run it on other stores.

workloads.py      the core workloads of YCSB, as data
distributions.py  chooses the record of an operation
record_count.py   numbers the records that several processes insert
worker.py         one process with a synchronous client
pool.py           starts the workers, and adds up their reports
tally.py          the latencies and failures of a period
latencies.py      percentiles
"""
