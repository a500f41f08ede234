"""Chooses the code that runs a command: its *route*.

Read `choice` first, which decides. `facts` gathers what it needs, and `runners` starts the chosen code.
"""
