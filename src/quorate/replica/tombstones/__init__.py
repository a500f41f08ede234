"""Records which removals of tombstones this store has taken part in. Read `stamps` first."""
