"""Subcommands that run in the simulator, the WARS model for `staleness`, and the load for `simulator`."""
