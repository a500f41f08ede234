"""Secondary indexes: their declarations, the terms of a record, and queries."""
