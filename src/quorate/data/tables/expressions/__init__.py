"""DynamoDB's expression language. Read `syntax` first, which defines the trees and parses expressions into them.

`partiql` parses PartiQL statements into the same trees.

`binding` replaces placeholders and validates a tree. `evaluation` and `updates` apply it to an item, which they never
change in place. No module here does IO.
"""
