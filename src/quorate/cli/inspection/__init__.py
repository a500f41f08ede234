"""Commands that show the state of a cluster, and change nothing. Start with `status`."""
