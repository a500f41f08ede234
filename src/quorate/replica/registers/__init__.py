"""Stores `conflicts=none` keys: their records (`register_store`), and each replica group's log (`tail`,
`tail_store`)."""
