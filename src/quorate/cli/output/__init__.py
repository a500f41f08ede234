"""How commands format what they print."""
