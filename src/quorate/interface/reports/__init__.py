"""The documents in which a cluster reports on itself, and the figures behind them. Read `documents` first."""
