"""Turns a store's writes into a history, and a history back into a store, without IO. Start with `rows`."""
