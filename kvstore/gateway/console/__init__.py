"""The page: `http://node:port/` shows the cluster and its keys in a browser (docs/operate/console.md).

The browser runs the modules in `static` as they are. It polls the routes of this package for the state of the cluster
and its keys. A node does nothing for the page while no browser has it open.

    routes.py        the files, and the documents that the browser polls
    overview.py      the state of all nodes, which all open pages share
    findings.py      what is wrong with a cluster, and what to do
    faults.py        shows and changes the faults of a local cluster
    looking.py       reads without repairing
    previews.py      lists keys and lost values, with the beginning of each value
    editing.py       opens a key, and saves what was edited
    replicas.py      the copies of one key
    keyspaces.py     the keyspaces that a user may see
    key_counter.py   counts their keys in the background
"""
