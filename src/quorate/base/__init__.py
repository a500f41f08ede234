"""What every layer uses: ports, limits, errors, key names and coroutines driven by callbacks. Read `ports` first.

This package imports no other part of the project. `admission/` uses the modules here, and none of them uses it.

Pure modules: `byte_scans`, `databases`, `errors`, `failure`, `feature_level`, `hyperloglog`, `keyspace`, `limits`,
`measures`, `members`, `numbers`, `plain_text`, `ports`, `ranges`, `saved_text`, `steps`, `traffic`.
"""
