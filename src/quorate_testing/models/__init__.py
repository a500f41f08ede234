"""Executable models of designs. They share no code with the store, so they test rules, not an implementation."""
