"""Executable models of protocols. They share no code with the store, so they test the design, not the code."""
