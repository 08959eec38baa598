"""The versions of the keys of a partition."""
