"""The limits workload: `max_size` and `maxmemory` change under every fault. Read `judge` first."""
