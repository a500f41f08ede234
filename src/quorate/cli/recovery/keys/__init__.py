"""Compares, restores and deletes selected keys."""
