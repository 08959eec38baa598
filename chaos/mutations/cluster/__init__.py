"""Rules of running a cluster: its members, plans, disks, clocks, backups and security."""
