"""TODO.

Pure modules: `byte_scans`, `databases`, `errors`, `failure`, `feature_level`, `keyspace`, `limits`, `measures`,
`numbers`, `plain_text`, `ports`, `ranges`, `saved_text`, `steps`, `traffic`.
"""
