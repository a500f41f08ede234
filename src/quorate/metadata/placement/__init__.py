"""Extends the paper's placement of replicas to several `regions`, and to the `stages` of a membership change.

`joint` combines both to compute each partition's replicas.
"""
