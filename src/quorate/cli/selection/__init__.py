"""The options that select keys in `diff`, `restore`, `export` and `delete`, and the work on such keys."""
