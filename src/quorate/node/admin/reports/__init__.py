"""What a node reports about itself and the cluster: status, readiness, sizes, hot keys and slow commands.

Read `inspection` first, which builds the document behind `quorate status`. `interface.reports.documents` has the types
of such documents.

Invariants: a report changes no value, and names the members that did not answer or fails without them. Long work is
divided into short steps.
"""
