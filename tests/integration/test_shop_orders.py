"""The shop commits each order with its job, even if its processes are killed."""

import random
import runpy
import subprocess
import sys
import time
from collections import Counter

import pytest

from tests.support.processes.local_clusters import three_nodes
from tests.support.project.documents import ROOT

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SHOP_FOLDER = ROOT / "examples" / "shop"
KILLS = 12
SHOP = """
import itertools, sys, threading
import quorate
from orders import Order, place_order

def place_orders(first):
    for number in itertools.count(first):
        place_order(db, str(number), Order("ann", ["tea"]))
        sys.stdout.write(f"{number}\\n")

db = quorate.connect(sys.argv[1], timeout_ms=30_000)
for first in (int(sys.argv[2]), int(sys.argv[2]), int(sys.argv[2]) + 500_000):  # Two threads place the same orders.
    threading.Thread(target=place_orders, args=(first,)).start()
"""


def test_every_order_has_exactly_one_job_after_kills_at_random_moments() -> None:
    shop, moments = runpy.run_path(str(SHOP_FOLDER / "orders.py")), random.Random(1)
    confirmed: set[str] = set()
    with three_nodes() as cluster:
        db = cluster.client
        shop["set_up"](db)
        for _ in range(KILLS):
            resumed = max((int(one) for one in confirmed if int(one) < 500_000), default=0)
            command = [sys.executable, "-B", "-u", "-c", SHOP, cluster.address, str(resumed)]
            with subprocess.Popen(command, cwd=SHOP_FOLDER, stdout=subprocess.PIPE, text=True) as process:
                first = process.stdout.readline()
                assert first
                time.sleep(moments.uniform(0, 0.3))
                process.kill()
                confirmed.update((first + process.stdout.read()).split())
        cluster.restart()  # Ends the commits that are still under way.
        emails = []
        shop["send_emails"](db, "worker", emails.append, timeout=0)
        orders = set(db.bucket("orders").keys())
    assert len(orders) > KILLS and confirmed <= orders
    assert Counter(email.order_id for email in emails) == Counter(orders)
