"""Operations on tables of items, as DynamoDB defines them. Each table is a `conflicts=none` bucket."""
