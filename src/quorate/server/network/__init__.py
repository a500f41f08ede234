"""Listening ports, with their certificates and logins."""
