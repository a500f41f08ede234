"""RQ. `tests/foreign/job_queues.py` describes the arguments."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from redis import Redis
from rq import Queue, Worker


def record(number):
    with Path(os.environ["JOBS_FILE"]).open("a") as file:
        file.write(f"{number} {sys.argv[2]}\n")


def add(queue, number):
    try:
        queue.enqueue("rq_jobs.record", number)
        os.write(1, b"accepted\n")
    except Exception as error:
        os.write(1, f"failed: {error!r}\n".encode())


if __name__ == "__main__":
    role, port = sys.argv[1:]
    at_once = int(os.environ.get("JOBS_AT_ONCE", "1"))
    queue = Queue(connection=Redis("127.0.0.1", int(port)))
    if role == "work":
        for _ in range(at_once - 1):  # A worker of RQ runs one job at a time.
            if not os.fork():
                break
        Worker([queue], connection=queue.connection).work(logging_level="WARNING")
    else:
        with ThreadPoolExecutor(at_once) as pool:
            for line in sys.stdin:
                pool.submit(add, queue, int(line))
