"""Settings that a node derives from its configuration and its host, and their reloading."""
