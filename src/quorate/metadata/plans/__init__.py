"""The rules of *plans*: changes of members, or of a bucket's n, r and w, that move data without interrupting requests.

`plan` computes a plan from an operator's request, and `succession` derives the next metadata. `advance` says when a
stage (`metadata.placement.stages`) may end, and why that is safe.

Only one plan runs at a time. If R + W > N, a read sees every earlier acknowledged write throughout a plan.
"""
