"""Stores `conflicts=none` keys: their records (`record_store`), and each replica group's log (`tail`,
`tail_store`)."""
