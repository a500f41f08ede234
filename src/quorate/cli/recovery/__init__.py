"""Commands that back up, restore, repair and copy a cluster. Start with `backup`, then `restore`."""
