"""What a node reports about itself and the cluster: status, readiness, sizes, hot keys and slow commands.

Read `inspection` first, which builds the document behind `quorate status`. `interface.reports.documents` has the types
of such documents.

Invariants: a report changes no value. If members do not answer, the report either names them or fails. Long work is
divided into short steps.
"""
