"""Makes the script caches of a host's workers act as one, since a client's connections reach different workers.

Publishing new scripts is not enough: a worker may have started later, or get EVALSHA before the publication.
"""

from functools import partial
from typing import Final

from quorate.api.resp.peers.shared_address import workers_of_own_host
from quorate.api.resp.scripting.scripts import Scripts
from quorate.base import steps
from quorate.base.failure import Failure
from quorate.interface.store import Store

SCRIPT_QUESTION: Final = b"SCRIPT"
_DIGEST_BYTES: Final = 40


async def fetch_scripts(store: Store, scripts: Scripts, digests: list[bytes]) -> None:
    """Copy those of `digests` that only other workers have."""
    for worker in _other_workers(store):
        missing = [one for one in dict.fromkeys(digests) if len(one) == _DIGEST_BYTES and one not in scripts]
        for digest in await _ask_worker(store, worker, b"FIND", *missing) if missing else ():
            for body in await _ask_worker(store, worker, b"GET", digest):
                scripts.receive(body)


async def flush_other_workers(store: Store) -> None:
    for worker in _other_workers(store):
        await _ask_worker(store, worker, b"FLUSH")


def answer_worker(scripts: Scripts, question: list[bytes]) -> list[bytes]:
    match question:
        case [b"GET", digest] if (body := scripts.body_of(digest)) is not None:
            return [body]
        case [b"FIND", *digests]:
            return [digest for digest in digests if digest in scripts]
        case [b"FLUSH"]:
            scripts.clear()
    return []


async def _ask_worker(store: Store, worker: int, *words: bytes) -> list[bytes]:
    ask = partial(store.notifications.ask, [SCRIPT_QUESTION, *words], member=worker)
    answer = await steps.Wait[list[bytes] | Failure](ask)
    return [] if isinstance(answer, Failure) else answer


def _other_workers(store: Store) -> list[int]:
    own = store.self_number()
    return [number for number in workers_of_own_host(store) if number != own and store.reachable(number)]
