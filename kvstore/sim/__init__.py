"""Deterministic simulator: whole nodes under virtual time, with faults drawn from a seed.

It is the pure counterpart of `server/`. The server carries out a node's effects with sockets, threads and LMDB; the
simulator carries out the same effects with a heap of (time, sequence number, target, event). Nothing in this package
reads a clock, draws unseeded random numbers or does I/O, so a seed gives the same run on every machine and Python
version.

    scheduler.py             the event heap, virtual time in microseconds, and the trace whose hash identifies a run;
                             random streams; the clocks of a machine (offset, jump and drift), and its timer
    network.py               messages between machines, and between clients and nodes: delay, loss, reordering,
                             repetition, corruption, partitions, limited bandwidth
    tcp.py                   when TCP delivers a frame over a link that is distant, thin, or loses packets
    disk.py                  a disk whose fsync takes time, and which loses what is not synced
    data_file.py             what the node reads of it: the rows of the journal are not visible at once
    cpu.py                   the virtual time that a step costs, for runs about overload
    machine.py               a computer: its clocks, disk and links, and the node process that runs on it
    recorded_environment.py  the effects of a step as a list, so that a process can be killed or sleep in the middle
    cluster.py               all machines, and the injection of faults
    joining.py               the requests of a machine that joins
    step_lines.py            a step as lines of the trace
    offline_machine.py       a machine with an offline leader

Random numbers come in streams, one per concern ("network", "disk n1", "node n2 start 3"), each seeded by the text of
seed and name: one more draw in a node does not change the network.
"""
