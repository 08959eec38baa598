"""Liveness runs: after the faults have ended, every kind of call must answer within a few seconds.

The other checkers accept a call that waits for its whole deadline, and most workloads make no admin calls.

    stopwatch.py       times calls and deliveries, and decides what a stall is
    probes.py          repeats each kind of call on a client of its own
    offline_probe.py   the same for the `sync` of an offline leader
    run.py             one seed: a simulated cluster, and rounds of faults
    command.py         `kvstore chaos liveness`
"""
