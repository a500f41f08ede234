"""The executable model: which replies and values the manual allows after any history of commands.

It imports nothing from `quorate`. Read it in this order:

- `facts`: how a key is modelled as a set of *facts*, and when it expires.
- `commands`: what each command does to the facts that it sees.
- `search`: which facts a command must see, and the search for an explanation of a history.
"""
