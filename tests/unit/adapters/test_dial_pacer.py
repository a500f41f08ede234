"""A node's connection attempts do not compete with each other, and silent peers do not block them."""

import asyncio

from quorate.adapters.transport.dialer import DialPacer


def most_concurrent_attempts(handshake) -> int:
    pacer = DialPacer()
    running = set()

    async def attempt() -> int:
        task = asyncio.current_task()
        await pacer.wait_to_start(task)
        running.add(task)
        concurrent = len(running)
        await handshake()
        running.remove(task)
        return concurrent

    async def main() -> int:
        async with asyncio.timeout(30):
            return max(await asyncio.gather(*(attempt() for _ in range(5))))

    return asyncio.run(main())


def test_handshakes_that_make_progress_run_one_at_a_time() -> None:
    async def handshake() -> None:
        for _ in range(6):
            await asyncio.sleep(0)

    assert most_concurrent_attempts(handshake) == 1


def test_attempts_start_although_earlier_ones_get_no_answer() -> None:
    assert most_concurrent_attempts(asyncio.Barrier(5).wait) == 5
