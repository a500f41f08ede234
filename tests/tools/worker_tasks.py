"""The tasks for the tests of `sim/runner/workers.py`. They have their own module, which new processes load quickly."""

import os
import threading


def work(task: int) -> tuple[int, int, int]:
    """Return the task, the process and its hash of a string. Task 13 dies, 99 never ends, and 7 raises an error."""
    if task == 13:
        os._exit(3)
    if task == 7:
        raise ValueError("a bug of the task")
    if task == 99:
        threading.Event().wait()
    return task, os.getpid(), hash("a string")
