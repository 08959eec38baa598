"""The process of a node: its clocks, its memory, and its share of the machine.

clock.py           wall clock and monotonic clock
garbage.py         garbage collection, and the return of freed memory
imports.py         resolves lazy imports at the start
cpu_load.py        used and idle cores
cpu_speed.py       the time for a fixed piece of work
shared_machine.py  several nodes on one server
systemd.py         notifications of the service manager
"""
