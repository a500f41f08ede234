"""The files of a history: the store's logs that it is read from (`log_reader`), and its segments (`replay`)."""
