"""What a seed draws. `run_config.py` draws cluster, limits, load and faults; the other modules adapt that draw."""
