"""The fields of typed values: how they are named, indexed, and kept by an update. Read `stored_names` first."""
