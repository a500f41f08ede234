"""The APIs of DynamoDB and DynamoDB Streams, served on the HTTP port. Read `service` first.

`endpoint` authenticates a request, and `service` finds its operation. An operation checks its parameters, calls
`data.tables`, and builds the reply. A 400 or 503 means that nothing was written. A node imports this package only when
it first needs it.
"""
