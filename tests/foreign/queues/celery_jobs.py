"""Celery with its Redis broker. `tests/foreign/job_queues.py` describes the arguments."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from celery import Celery

role, port = sys.argv[1:]
password = os.environ.get("JOBS_PASSWORD", "")
at_once = int(os.environ.get("JOBS_AT_ONCE", "1"))
app = Celery("jobs")
if sentinels := os.environ.get("JOBS_SENTINELS"):
    app.conf.broker_url = ";".join(f"sentinel://:{password}@{address}" for address in sentinels.split(","))
    app.conf.broker_transport_options = {
        "master_name": "mymaster",
        "socket_timeout": 5,
        "health_check_interval": 3,
        "sentinel_kwargs": {"socket_timeout": 1, "password": password},
    }
else:
    app.conf.broker_url = f"redis://{os.environ.get('JOBS_USER', '')}:{password}@127.0.0.1:{port}/0"


@app.task(name="record")
def record(number):
    with Path(os.environ["JOBS_FILE"]).open("a") as file:
        file.write(f"{number} {port}\n")


def add(number):
    try:
        record.delay(number)
        os.write(1, b"accepted\n")
    except Exception as error:
        os.write(1, f"failed: {error!r}\n".encode())


if role == "work":
    options = [f"--concurrency={at_once}", f"--hostname={os.getpid()}@test", "--loglevel=WARNING"]
    app.worker_main(["--quiet", "worker", *options])
else:
    app.conf.broker_pool_limit = max(app.conf.broker_pool_limit, at_once)
    with ThreadPoolExecutor(at_once) as pool:
        for line in sys.stdin:
            pool.submit(add, int(line))
