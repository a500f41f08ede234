"""TODO.

Pure modules: `byte_scans`, `databases`, `errors`, `failure`, `feature_level`, `hyperloglog`, `keyspace`, `limits`,
`measures`, `members`, `numbers`, `plain_text`, `ports`, `ranges`, `saved_text`, `steps`, `traffic`.
"""
