"""Settings that a node derives from its configuration and its host. Start with `own_addresses`."""
