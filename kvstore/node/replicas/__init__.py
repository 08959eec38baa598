"""The replicas of a node: how they are opened, found and removed."""
