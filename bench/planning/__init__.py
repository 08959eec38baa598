"""`bench plan` (`plan.py`): measures service times, and predicts latency over load with a queueing network."""
