"""Both ends of the connection between a cluster and an offline leader."""
