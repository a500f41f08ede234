"""Secondary indexes: their definitions (`declarations`), and the sort keys that they derive from values (`terms`)."""
