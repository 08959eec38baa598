"""Sets up a cluster on real hosts (layer 5). `docs/operate/deploy.md` is the manual.

On the administrator's machine:

    cluster_folder.py   the folder of a cluster: creates it, adds a host, renews its certificates
    host_folder.py      the files of one host in it
    profile.py          the administrator's profile
    ssh.py              copies a host's folder to the host, and runs install.sh there
    wheel.py            packs this installation of kvstore for the hosts

On a host:

    installation.py     puts the folder in place
    layout.py           the paths and the account of an installed node
    service.py          starts and stops it: with the unit kvstore.service, or as a background process
"""
