"""DynamoDB's API, and that of DynamoDB Streams, on the HTTP port.

`endpoint` authenticates a request, and `service` finds its operation. An operation checks its parameters, calls
`data.tables`, and builds the reply. Nothing here is imported until a node needs it.
"""
