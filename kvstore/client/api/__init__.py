"""The asynchronous objects at which an application begins. They add the layers and administration to `aio`.

`client`, `space`, `session`    a cluster; a keyspace or a prefix; a space with session guarantees
`cluster_admin`, `split_admin`  changes of the members; more partitions for a keyspace
`access_admin`                  users, roles and tokens
`keyspace_sizes`                the sizes of keyspaces, which the nodes measure
`origins`                       where the application has created each client, for the pytest fixtures
"""
