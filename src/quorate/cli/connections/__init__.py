"""How commands connect to nodes. Start with `link`; long jobs use `bulk_client` instead."""
