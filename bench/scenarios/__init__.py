"""Subcommands that measure one feature or kind of load, and the programs that they start (`flood`, `baseline_echo`)."""
