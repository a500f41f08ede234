"""Takes screenshots of the console on the default cluster: `python -m tests.browser.screenshots [FOLDER]`.

They go to docs/images. With a folder, it also saves every view there, wide and narrow.
"""

import json
import math
import random
import sys
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import redis
from botocore.config import Config

from quorate.base.limits import PARTITIONS_DEFAULT
from tests.browser.browser import Page, create_orders, open_browser
from tests.integration.running_up import UpProcess
from tests.support.processes.boto_clients import BOTO_SESSION
from tests.support.processes.cluster import free_base_port, run_cli

IMAGES_FOLDER = Path(__file__).parents[2] / "docs" / "images"
SCREENSHOT_VIEWS = (
    *("overview", "data/games/leaderboard", "data/%3a/users/bob", "data/jobs/events", "data/dynamodb.orders"),
    *("commands", "activity", "buckets", "users", "cluster"),
)
TYPED_COMMANDS = ("HGETALL users:alice\n", "GET users:bob\n", "INCR visits\n", "BLPOP jobs:queue 0\n", "zra")
SLOW_SCRIPT = "for i = 1, 300 do redis.call('HINCRBY', KEYS[1], i % 50, i) end"


def store_sample_data(client: Any) -> None:
    for number in range(40):
        cart = json.dumps({"items": ["milk", "eggs", "tea"][: 1 + number % 3], "coupon": None})
        client.execute_command("KV.PUT", f"carts:customer-{number:03}", cart, "TYPE", "application/json")
        client.expire(f"carts:customer-{number:03}", 3_600 * (1 + number))
    for cart in ('{"items": ["milk", "bread"]}', '{"items": ["milk", "eggs"]}'):
        client.execute_command("KV.PUT", "carts:alice", cart, "CTX", "", "TYPE", "application/json")
    client.hset("users:alice", mapping={"name": "Alice", "plan": "team", "visits": 42})
    client.zadd("games:leaderboard", {f"player-{number}": number * 7 % 1_000 for number in range(2_000)})
    client.set("reports:2026-q4.pdf", b"%PDF" * 150_000)
    profile = {"id": 7, "name": "Bob", "admin": False, "tags": ["beta", "eu"], "address": {"city": "Oslo", "floor": 3}}
    client.set("users:bob", json.dumps(profile))
    for number in range(12):
        client.xadd("jobs:events", {"kind": "order", "total": 10 + 7 * number})
    for group, count in (("billing", 12), ("mail", 4)):
        client.xgroup_create("jobs:events", group, "0")
        client.xreadgroup(group, "worker-1", {"jobs:events": ">"}, count=count)
    with suppress(redis.ResponseError):  # A busy machine may exceed the time limit.
        client.eval(SLOW_SCRIPT, 1, "jobs:totals")


def generate_traffic(client: Any, ended: threading.Event) -> None:
    """Read and write at a changing rate, so that the charts have something to show."""
    while not ended.wait(0.03 + 0.015 * math.sin(time.monotonic() / 9)):
        with suppress(redis.RedisError):
            client.set(f"sessions:s{random.randrange(500)}", b"x" * 200)
            client.mget("users:settings", f"sessions:s{random.randrange(500)}", f"sessions:s{random.randrange(5)}")


def take_screenshot(page: Page, path: Path, width: int, height: int, scheme: str = "light") -> None:
    page.resize(width, height, scheme)
    # The charts resize with the window.
    page.driver.execute_async_script("scrollTo(0, 0); setTimeout(arguments[0], 700)")
    page.driver.save_screenshot(str(path))


def count_chart_points(page: Page) -> int:
    return int(page.attribute("charts", "data-points") or 0)


def take_all(page: Page, folder: Path | None) -> None:
    page.driver.execute_cdp_cmd("Emulation.setScrollbarsHidden", {"hidden": True})
    page.open()
    page.fill("locate-bucket", "carts")
    page.fill("locate-key", "alice")
    page.click("locate-go")
    if folder:
        page.until(lambda: count_chart_points(page) >= 12, "there is a history")
        take_screenshot(page, folder / "healthy.png", 1600, 1500)
    page.click("local-n3-kill")
    points = count_chart_points(page)
    page.until(lambda: count_chart_points(page) >= points + 2, "the figures show the fault")
    take_screenshot(page, IMAGES_FOLDER / "dashboard-overview.png", 1280, 636)
    page.open_key("carts", "alice")
    page.until(lambda: page.all("#replicas-ring svg") and page.all("#keys a") and page.all(".picks a"), "all is shown")
    take_screenshot(page, IMAGES_FOLDER / "dashboard-inspect.png", 1440, 1080, "dark")
    for view in SCREENSHOT_VIEWS if folder else ():
        page.open(view)
        for line in TYPED_COMMANDS if view == "commands" else ():
            page["command"].send_keys(line)
        for width, height in ((1600, 1000), (390, 1700)):
            take_screenshot(
                page,
                (folder or IMAGES_FOLDER) / f"{view.replace('/', '-').replace('%3a', 'all')}-{width}.png",
                width,
                height,
            )


def main() -> int:
    with tempfile.TemporaryDirectory() as scratch, open_browser(Path(scratch) / "profile") as driver:
        up = UpProcess(Path(scratch) / "data", free_base_port(), "--partitions", str(PARTITIONS_DEFAULT))
        ended = threading.Event()
        try:
            address = up.wait_for("ready")["nodes"]["n1"]
            port = int(address.rpartition(":")[2])
            run_cli("bucket", "set", "jobs", "conflicts=none", "--node", address)
            client = redis.Redis(port=port)
            store_sample_data(client)
            dummy = {"aws_access_key_id": "any", "aws_secret_access_key": "any", "config": Config(proxies={})}
            create_orders(
                BOTO_SESSION.resource("dynamodb", endpoint_url=f"http://127.0.0.1:{port + 100}", **dummy), "orders", 99
            )
            run_cli("backup", str(Path(scratch) / "backups"), "--node", address)
            threading.Thread(target=generate_traffic, args=(client, ended), daemon=True).start()
            take_all(Page(driver, f"http://127.0.0.1:{port + 100}"), Path(sys.argv[1]) if sys.argv[1:] else None)
        finally:
            ended.set()
            up.end()
    return 0


if __name__ == "__main__":
    sys.exit(main())
