"""Checks and converts the arguments of calls, and applies those that decide what a read returns.

`config`                    the settings of a connection, from a URL, variables or a profile
`keys`, `times`, `options`  keys, conditions and versions; ttls and instants; consistency and durability
`kept_expiry`               the expiry of a value that replaces one that the call has read
`expiry_changes`            the arguments of `expire`
`resolvers`, `siblings`     both forms of a resolver; from the siblings of a key to a record or a value
`key_replicas`              compares the copies of a key
"""
