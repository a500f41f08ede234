"""The hardware of a simulated node: its clocks and its disk."""
