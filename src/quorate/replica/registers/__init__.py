"""Stores `conflicts=none` keys: their records (`register_store`), and each group's log (`tail`, `tail_store`)."""
