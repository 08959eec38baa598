"""The steps that run on a host. Failures raise ConfigError or OSError.

They need only the standard library, so they work before kvstore is installed, and with any installed version.

    installation.py   describes the host, checks new files, switches to them, and goes back
    builds.py         the virtual environments of kvstore, side by side
    layout.py         the paths and the account of an installed node
    service.py        starts and stops it: with the unit kvstore.service, or as a background process
    removal.py        uninstalls it
    remote_calls.py   executes the calls that arrive over SSH
"""
