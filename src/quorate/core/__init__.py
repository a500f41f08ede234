"""Names that the examples of earlier releases import. New code imports them from the modules that define them."""
