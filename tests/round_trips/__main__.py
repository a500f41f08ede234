"""Rewrites `counts.txt` and the manual's page. Arguments such as `Redis` or `many` measure only those tables again."""

import logging
import sys

from tests.round_trips.page import PAGE, rewritten_page
from tests.round_trips.tables import COUNTS, TABLES, measure, stored_counts, text_of

logging.disable(logging.WARNING)
stored = stored_counts()
counts = {title: measure(title) if all(word in title for word in sys.argv[1:]) else stored[title] for title in TABLES}
COUNTS.write_text(text_of(counts), encoding="utf-8")
PAGE.write_text(rewritten_page(counts), encoding="utf-8")
