"""A regular package, because Ciw installs one named `tests`, which would win over a namespace package."""
