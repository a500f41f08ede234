"""Extends the paper's hints and anti-entropy to plans, regions and `conflicts=none`. Read `anti_entropy` first."""
