"""The units in which faults and the simulator give times and the rates of clocks."""

Micros = int
"""A duration in microseconds. In the simulator it is also an instant, counted from the start of the run."""
SECOND = 1_000_000
MILLI = 1_000
TRUE_RATE = 1_000_000
"""The rate of a correct clock: microseconds it advances in a true second."""
