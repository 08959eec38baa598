"""The other nodes of the cluster: which are members, which are up, and what this node reports to their leader."""
