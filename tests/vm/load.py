"""Light reads and writes that remember which writes were acknowledged."""

import contextlib
import itertools
import threading
from collections.abc import Callable, Iterator

import quorate
from tests.vm.hosts import report, wait_until


def value_of(key: str) -> str:
    return key * 20


class Load:
    """Writes new keys to one bucket, and reads each back."""

    def __init__(self, connect: Callable[[], quorate.Client], bucket: str) -> None:
        self.acknowledged: list[str] = []
        self.errors: list[str] = []
        self._connect = connect
        self._bucket = bucket
        self._keys = (f"key{number}" for number in itertools.count())

    @contextlib.contextmanager
    def running(self, pause_s: float = 0.25) -> Iterator[None]:
        stop = threading.Event()
        with self._connect() as db:
            thread = threading.Thread(target=self._work, args=(db.bucket(self._bucket), pause_s, stop))
            thread.start()
            try:
                yield
                assert thread.is_alive(), "the load has crashed"
            finally:
                stop.set()
                thread.join()
        report(f"{self._bucket}: {len(self.acknowledged)} writes so far, {len(self.errors)} errors {self.errors[:3]}")

    def wait_for_writes(self, count: int) -> None:
        wanted = len(self.acknowledged) + count
        wait_until(f"{count} writes are acknowledged", lambda: len(self.acknowledged) >= wanted)

    def check_stored(self) -> None:
        """Check that the cluster has every acknowledged write."""
        keys = self.acknowledged
        with self._connect() as db:
            bucket = db.bucket(self._bucket)
            batches = (bucket.get_many(keys[start : start + 20]) for start in range(0, len(keys), 20))
            lost = [key for batch in batches for key, got in batch.items() if got.value != value_of(key)]
        assert keys and not lost, f"{self._bucket} has lost {len(lost)} of {len(keys)} writes: {lost[:10]}"
        report(f"{self._bucket} has all {len(keys)} acknowledged writes")

    def _work(self, bucket: quorate.Bucket, pause_s: float, stop: threading.Event) -> None:
        while not stop.wait(pause_s):
            key = next(self._keys)
            try:
                bucket.put(key, value_of(key))
                self.acknowledged.append(key)
                if bucket.get(key).value != value_of(key):
                    self.errors.append(f"{key} was not read back")
            except quorate.QuorateError as error:
                self.errors.append(repr(error))
