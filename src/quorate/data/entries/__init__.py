"""Keys of any type, as the dashboard browses and edits them."""
