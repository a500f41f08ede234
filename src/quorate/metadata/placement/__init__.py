"""Extends the paper's placement of replicas to `regions`, and to the `stages` of a change of members (`joint`)."""
