"""Plans: changes of members, or of a bucket's n, r and w, that move data without interrupting requests.

Read `stages` first, and then `advance`, which says when a stage may end and why that is safe. `plan` computes a plan
from an operator's request, and `reconfiguration` carries out the commands. `driver` moves a plan through its stages,
while `bootstrap` copies the data to the new replicas.

Only one plan runs at a time. If R + W > N, a read sees every earlier acknowledged write throughout a plan.

Pure modules: `advance`, `losses`, `plan`, `region_changes`, `removal_advice`, `risks`, `stages`, `succession`.
"""
