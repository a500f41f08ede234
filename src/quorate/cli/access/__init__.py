"""Commands for users and the cluster secret."""
