"""DynamoDB's expression language: `syntax` parses, `binding` resolves placeholders and checks, the others evaluate."""
