"""The process of a node: its clocks, its memory, and its share of the machine."""
