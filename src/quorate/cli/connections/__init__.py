"""How commands connect to nodes."""
