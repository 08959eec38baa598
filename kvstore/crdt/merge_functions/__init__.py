"""Merge functions: user-defined functions that combine concurrent values of a key into one.

A function takes two values and returns one. It has a name and a version, because every node of a cluster needs the same
function: a keyspace created with `conflicts=merge:cart@2` is served only by nodes that have `cart@2`. (Riak's resolvers
and CouchDB's conflict handlers run in each client; the well-known example is Dynamo's shopping cart.)

Replication does not depend on the function. Replicas exchange siblings (`clocks/causality.py`) and agree on them
whatever the function returns. It is called for responses to readers. So a function that raises or does not return
does no harm: the reader gets the siblings, and the failure is counted (`merger.py`).

All readers must get the same value, whichever node merges and in whatever order. So a function must obey laws: it is
commutative, associative, idempotent and deterministic, and its results do not grow without bound. These are tested on
the function's samples, and on values derived from them, before a node serves a keyspace with it.

    functions.py   MergeFunction, the decorator that creates one, and three built-in functions
    merger.py      merges siblings with a function, or keeps them if it fails; the functions of a node
    merge_tree.py  merges many siblings in short turns, and caches the partial results
    budget.py      calls a function, and stops it after a number of steps
    laws.py        tests a function on its samples and on similar values, and finds a counter-example
"""
