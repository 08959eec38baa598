"""Clusters in which some nodes run another revision of this repository, as during an upgrade.

`revisions`     checks out a revision from git
`processes`     real nodes of both versions
`package`       imports the other revision's `kvstore` beside the current one
`nodes`         nodes of the other revision in the simulator

All nodes begin with the other revision, and half of them are upgraded. From then on a restarted node changes its
version. So every fault that ends a process is also an upgrade or a downgrade. Upgraded nodes hold the format level,
which would otherwise rise whenever all nodes happen to have the current version.
"""
