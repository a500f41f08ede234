"""What a node says about itself and the cluster.

Pure modules: `activity`, `bucket_sizes`, `command_log`, `compaction`, `documents`, `key_counts`, `key_summary`,
`local_control`, `messages`.
"""
