"""TODO.

Pure modules: `bucket_epochs`, `conversion_rules`, `late_write_rules`, `messages`, `table_names`.
"""
