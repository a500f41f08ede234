"""The data directory: its identity, lock, permissions and format. Start with `data_directory`."""
