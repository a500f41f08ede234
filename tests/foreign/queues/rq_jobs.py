"""RQ. `tests/foreign/job_queues.py` describes the arguments."""

import os
import sys
from pathlib import Path

from redis import Redis
from rq import Queue, Worker


def record(number):
    with Path(os.environ["JOBS_FILE"]).open("a") as file:
        file.write(f"{number} {sys.argv[2]}\n")


if __name__ == "__main__":
    role, port = sys.argv[1:]
    queue = Queue(connection=Redis("127.0.0.1", int(port)))
    if role == "work":
        Worker([queue], connection=queue.connection).work(logging_level="WARNING")
    else:
        for line in sys.stdin:
            try:
                queue.enqueue("rq_jobs.record", int(line))
                print("accepted", flush=True)
            except Exception as error:
                print(f"failed: {error!r}", flush=True)
