"""The ports for clients, with their certificates and logins. Start with `client_ports`."""
