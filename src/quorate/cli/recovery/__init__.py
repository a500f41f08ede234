"""Commands that back up, restore, repair and copy a cluster."""
