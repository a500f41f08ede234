"""Generates the table of bucket properties, inside a page that is otherwise written by hand."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from tools.reference.markdown import table

from quorate.dynamo.ring.buckets import PROPERTIES

PATH: Final = "docs/start/choose-a-bucket.md"


def page() -> str:
    text = (Path(__file__).parents[2] / PATH).read_text(encoding="utf-8")
    before, after = re.split(r"\| Property \|.*(?:\n\|.*)+", text)
    rows = [(f"`{one.name}`", one.default, one.help) for one in PROPERTIES.values()]
    return before + table(("Property", "Default", "Meaning"), rows) + after
