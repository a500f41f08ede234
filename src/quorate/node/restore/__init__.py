"""TODO.

Pure modules: `backups`, `coverage`, `loaded_rows`, `merged_backups`, `merged_records`, `restored_keys`.
"""
