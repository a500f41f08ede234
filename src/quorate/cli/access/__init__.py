"""Commands for users (`user`) and the cluster secret (`secret`). Start with `user`."""
