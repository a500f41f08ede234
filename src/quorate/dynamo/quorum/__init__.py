"""TODO.

Pure modules: `get_tally`, `messages`, `put_tally`, `requests`, `second_round`.
"""
