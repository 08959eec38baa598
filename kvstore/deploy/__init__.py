"""Sets up and changes a cluster on real hosts (tier 5). `docs/operate/deploy.md` is the manual.

The administrator's machine decides:

    cluster_folder.py   the folder of a cluster: creates it, adds a host, renews its certificates
    host_folder.py      the files of one host in it
    profile.py          the administrator's profile
    wheel.py            packs this installation of kvstore for the hosts
    change.py           compares a host with its folder
    rollout.py          makes the changes, one machine at a time
    live_cluster.py     what it asks the running nodes meanwhile
    ssh.py              calls `host/` on another machine

The package `host/` executes each step on a host.
"""
