"""Moves the pages of large collections between nodes (`transfer`), and builds their trees in short steps."""
