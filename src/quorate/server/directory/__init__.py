"""The data directory: its owner, files, permissions and format."""
