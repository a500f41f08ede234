"""The name by which the user can run this program again.

Messages contain commands to copy. `make run` starts a program that is not on the PATH, so its plain name would not
work.
"""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path

PROGRAM = "quorate"


def program_name() -> str:
    """Return `quorate` if the shell would find this program by that name, or else the path by which it was started."""
    started_as = Path(sys.argv[0])
    if started_as.name != PROGRAM or not started_as.is_file():
        return PROGRAM  # The program was started as a module or by a test, so it has no path of its own.
    found = shutil.which(PROGRAM)
    if found is not None and Path(found).samefile(started_as):
        return PROGRAM
    try:
        near = os.path.relpath(started_as)
    except ValueError:
        return str(started_as)
    return str(started_as) if near.startswith("..") else near
