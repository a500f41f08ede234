"""A node's part in the history, from which any second can be restored. Start with `marks`."""
