"""`make release-check`: runs every tier of tests, and resumes after an interruption. Read `__main__` first."""
