"""Anti-entropy: compares replicas by Merkle trees and repairs the differences.

`scheduler` decides when to compare, and `driver` connects it to the steps of a replica. `merkle_exchange` is the active
side of an exchange, `responder` the passive one. An exchange reads and repairs a replica through `ReplicaView`.
"""
