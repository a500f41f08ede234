"""Writes, verifies and reads backups. Start with `parts`, which describes the layout of a backup."""
