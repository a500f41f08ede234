"""What the steps of a transaction do to the records of its keys. Read `protocol` first, then `intents`."""
