"""A member counts as connected only after both sides have described their stores. Read `introductions` first."""
