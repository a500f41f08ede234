"""Commands that change the members or the feature level. Start with `changes`.

The nodes carry out each change, so interrupting a command only ends its display of the progress.
"""
