"""How commands connect to nodes. Start with `link`; long jobs use `cli.import_export.bulk_client` instead."""
