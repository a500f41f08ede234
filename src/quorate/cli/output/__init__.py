"""How commands format what they print. Start with `tables`. Control characters never reach a terminal."""
