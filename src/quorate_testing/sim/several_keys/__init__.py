"""The several-keys workload: racing overwrites and reads of several always-writable keys. Read `clients` first."""
