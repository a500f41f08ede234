"""The load generator for Quorate's Python client. `crowd.py` describes its input and output.

It runs in the installation that is measured, so it imports nothing from `benchmarks`. The client retries until its
deadline, which does not cover its own queue. So the application has a timeout too, and then calls once more.
`connections` bounds the calls in flight.
"""

import asyncio
import itertools
import json
import random
import sys
import time
from collections import Counter
from typing import Any

import uvloop

import quorate.aio
from quorate.base.errors import QuorateError
from quorate.client.connections.tls import client_context

TICK_S, LATE_S_MAX, BACKOFF_S_MAX = 0.1, 0.05, 0.05
VALUE = b"v" * 100


def new_tick() -> dict[str, Any]:
    return {"due": 0, "late": 0, "crowded": 0, "answered": 0, "failures": Counter(), "prompt": Counter()}


class PythonCrowd:
    def __init__(self, settings: dict[str, Any], bucket: Any) -> None:
        self._settings = settings
        self._bucket = bucket
        self._tick = new_tick()
        self._rate = 0.0
        self._has_ended = False
        self._requests: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        clients = [self._send_in_a_loop() for _ in range(self._settings["clients"])]
        await asyncio.gather(asyncio.to_thread(self._read_rates), self._follow_schedule(), *clients)
        await asyncio.gather(*self._requests)
        no_increments = [0] * self._settings["keys"]
        print_json({"acknowledged": no_increments, "attempted": no_increments})

    def _read_rates(self) -> None:
        for line in sys.stdin:
            self._rate = float(line)
        self._has_ended = True

    async def _send_in_a_loop(self) -> None:
        while not self._has_ended:
            await self._request(0)

    async def _follow_schedule(self) -> None:
        began_s = time.monotonic()
        for number in itertools.takewhile(lambda _: not self._has_ended, itertools.count()):
            rate, due_s = self._rate, began_s + number * TICK_S
            ends_s = due_s + TICK_S
            while rate and (due_s := due_s + random.expovariate(rate)) < ends_s:
                if (early_s := due_s - time.monotonic()) > 0:
                    await asyncio.sleep(max(early_s, 0.001))
                self._start(number, time.monotonic() - due_s)
            await asyncio.sleep(ends_s - time.monotonic())
            print_json(self._tick)
            self._tick = new_tick()

    def _start(self, tick_number: int, delay_s: float) -> None:
        self._tick["due"] += 1
        if delay_s > LATE_S_MAX:
            self._tick["late"] += 1
        elif len(self._requests) >= self._settings["connections"]:
            self._tick["crowded"] += 1
        else:
            task = asyncio.create_task(self._request(tick_number))
            self._requests.add(task)
            task.add_done_callback(self._requests.discard)

    async def _request(self, tick_number: int) -> None:
        number = random.randrange(self._settings["keys"])
        for is_first in True, False:
            began_s = time.monotonic()
            try:
                async with asyncio.timeout(self._settings["timeout_ms"] / 1_000):
                    if self._settings["workload"] == "python-get":
                        await self._bucket.get(f"read{number}")
                    else:
                        await self._bucket.put(f"write{number}", VALUE)
            except (QuorateError, TimeoutError) as error:
                self._tick["failures"][type(error).__name__] += 1
                if self._has_ended:
                    return
                await asyncio.sleep(random.uniform(0, BACKOFF_S_MAX))
                continue
            took_ms = 1_000 * (time.monotonic() - began_s)
            if took_ms > self._settings["timeout_ms"]:
                self._tick["failures"]["answered after the deadline"] += 1
                return
            self._tick["answered"] += 1
            self._tick["prompt"][tick_number] += is_first and took_ms < self._settings["prompt_ms"]
            return


def print_json(document: object) -> None:
    sys.stdout.write(json.dumps(document) + "\n")
    sys.stdout.flush()


async def run_crowd(settings: dict[str, Any]) -> None:
    context = client_context(settings["certificate"]) if settings["certificate"] else None
    login = {"user": settings["user"], "password": settings["password"]} if settings["user"] else {}
    async with quorate.aio.connect(
        settings["addresses"], timeout_ms=settings["timeout_ms"], ssl=context, **login
    ) as db:
        await PythonCrowd(settings, db.bucket("bench")).run()


if __name__ == "__main__":
    uvloop.run(run_crowd(json.loads(sys.argv[1])))
