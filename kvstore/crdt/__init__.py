"""CRDTs: counters, sets, registers, flags and maps whose concurrent updates merge without loss.

All of them are *dot stores* with one causal context (Almeida, Shoker and Baquero, "Delta State Replicated Data Types",
2018; for sets Bieniusa et al., "An Optimized Conflict-Free Replicated Set", 2012). Everything that an update adds is
stored under the dot of that update; what is removed is deleted from the store. The context contains the dots that were
seen, so a merge can distinguish the two cases: what one side has seen and does not hold was removed, what it has not
seen is new to it. Only counters leave a trace. A removal drops what was seen, so a concurrent add wins.

    updates.py          the updates, and their encoding, whose size does not depend on that of the value
    data_types.py       dot stores; counters, registers, flags, maxima, minima and sets: update and value
    branches.py         copies and packs large sets and maps quickly
    maps.py             maps, whose fields have all types; the table of each type's functions
    state.py            a key's whole value: its types and its context; merge, update, read, encode
    counter_resets.py   what lets a removed counter start at zero
    validation.py       checks a whole value that a client brings
    deltas.py           the difference that one write makes, for replicas that receive writes in causal order
    merge_functions/    user-defined functions that combine concurrent values of other types

`replication/crdt` has the rules by which each replication mode writes and reads these types.

A dot belongs to one update permanently, and an actor knows all its own writes to a key (`clocks/causality.py`). A key
that was created with two types concurrently has both until one is deleted.
"""
