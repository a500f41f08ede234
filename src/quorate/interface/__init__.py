"""What a node offers to the layers outside it: its operations, and their requests and results.

Read `store` first. `node/` implements it, while `data/`, `api/`, `cli/` and the client know a node only through this
package.
"""
