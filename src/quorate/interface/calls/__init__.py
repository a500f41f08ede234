"""The operators' calls, each declared once with its reply. Read `call` first. The other modules are subjects."""
