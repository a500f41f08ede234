"""The one-key workload: MULTIs, scripts and pipelines on single always-writable keys. Read `clients` first."""
