"""The steps that the plain, merging and group paths share. Read `path` first."""
