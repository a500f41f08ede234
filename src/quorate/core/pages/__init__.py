"""Large collections as trees of pages. docs/design/pages.md explains the design."""
