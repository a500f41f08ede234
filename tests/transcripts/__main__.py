"""Rewrites the transcripts, and the table of routes, in their pages."""

import logging

from tests.transcripts import route_table
from tests.transcripts.pages import PAGES, rewritten

logging.disable(logging.WARNING)
for page in PAGES:
    page.write_text(rewritten(page), encoding="utf-8")
route_table.PAGE.write_text(route_table.rewritten_page(), encoding="utf-8")
