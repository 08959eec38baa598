"""The migration of a cluster from the format levels 1 to 7, under faults in the simulator.

`old_cluster`   runs on the code of 0.9: writes disks of an old level under load, and cuts the power
`writer`        starts that module in a process of its own
`records`       what the two versions exchange: the disks, and the clients' results
`load`          the clients, which run on both versions
`faults`        the faults, aimed at the steps of the migration
`verdict`       the checks of the migrated cluster
`run`           one seed: today's nodes start from the old disks
"""
