"""The kinds of request that a crowd sends, and what their replies mean."""

import json
from abc import ABC, abstractmethod
from itertools import count
from typing import Any, ClassVar, Final

import hiredis

from quorate.client.wire.commands import cluster_command, get_command, put_command
from quorate.client.wire.protocol import FULL
from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.peak.connections import Message, Response, http_request, pipeline
from quorate_testing.sim.peak.front_ends import Protocol
from quorate_testing.sim.peak.ledger import Ledger, Write

TABLE: Final = "visits"
FIXED_KEYS: Final = 200
FIXED_VALUE: Final = "sixteen-letters!"
SHARED_COUNTERS: Final = 8
SIGNATURE: Final = (
    "AWS4-HMAC-SHA256 Credential=any/20250615/local/dynamodb/aws4_request, SignedHeaders=host, Signature=0"
)
"""A cluster without a password accepts any signature."""
_REFUSALS: Final = ("OVERLOADED", "UNAVAILABLE", "LATE")
_HTTP_OUTCOMES: Final = {200: OK, 201: OK, 204: OK, 503: FAILED, 504: UNKNOWN}
_DYNAMODB_OUTCOMES: Final = {
    "ThrottlingException": FAILED,
    "ServiceUnavailable": FAILED,
    "InternalServerError": UNKNOWN,
}


class Keys:
    """Draws the keys of one bucket, and turns replies into outcomes."""

    def __init__(self, bucket: str, rng: SeededRng, ledger: Ledger) -> None:
        self.bucket = bucket
        self.rng = rng
        self.ledger = ledger
        self.numbers = count(1)
        self.fixed = [f"{bucket}:fixed{number}" for number in range(FIXED_KEYS)]
        """The keys that have `FIXED_VALUE` throughout the run."""

    def new(self) -> str:
        return f"{self.bucket}:k{next(self.numbers)}"

    def counter(self) -> str:
        """Return a new counter, whose count can be checked exactly, or one that many clients increment."""
        return f"{self.bucket}:shared{self.rng.below(SHARED_COUNTERS)}" if self.rng.chance(0.25) else self.new()

    def outcome(self, replies: list[Any], at: int = 0, expected: object = None) -> str:
        """Return the outcome of the command or HTTP request with the index `at`, and report a wrong reply."""
        if at >= len(replies):
            return UNKNOWN
        reply = replies[at]
        outcome = _outcome_of(reply)
        value = reply.body if isinstance(reply, Response) else reply
        if outcome is None or (outcome == OK and expected not in (None, value)):
            self.ledger.report("reply", f"unexpected reply: {reply!r:.300}")
        return outcome or UNKNOWN


def _outcome_of(reply: object) -> str | None:
    if isinstance(reply, hiredis.ReplyError):
        if str(reply).startswith(FULL):
            return FAILED
        code = str(reply).split()[0]
        return FAILED if code in _REFUSALS else UNKNOWN if code == "UNKNOWN" else None
    if not isinstance(reply, Response):
        return OK
    if b'"__type"' in reply.body:
        return _DYNAMODB_OUTCOMES.get(json.loads(reply.body)["__type"].rpartition("#")[2])
    return _HTTP_OUTCOMES.get(reply.status)


def dynamodb_request(operation: str, document: dict[str, Any], fields: str = "") -> Message:
    fields += f"X-Amz-Target: DynamoDB_20120810.{operation}\r\nContent-Type: application/x-amz-json-1.0\r\n"
    fields += f"Authorization: {SIGNATURE}\r\n"
    return http_request("POST", "/", json.dumps({"TableName": TABLE, **document}), fields)


class Request(ABC):
    """One request of the crowd, with all its attempts. Without an id, each attempt counts as another write."""

    protocol: ClassVar[Protocol] = "redis"
    has_retry_budget: ClassVar[bool] = False

    def __init__(self, keys: Keys) -> None:
        self._keys = keys

    @classmethod
    def pool(cls) -> str:
        """Kinds with the same pool share their connections."""
        return cls.protocol

    @staticmethod
    def greeting(now_ms: float, timeout_ms: float) -> Message | None:
        """Return what the client sends first on a new connection. It waits for the reply."""
        return None

    @abstractmethod
    def attempt(self, now_ms: float, timeout_ms: float) -> Message: ...

    @abstractmethod
    def judge(self, replies: list[Any]) -> str:
        """Record and return the outcome of the latest attempt."""

    def _record(self, write: Write, replies: list[Any], at: int = 0) -> str:
        outcome = self._keys.outcome(replies, at)
        write.record(outcome)
        return outcome


class GetOrSet(Request):
    def attempt(self, now_ms: float, timeout_ms: float) -> Message:
        keys = self._keys
        self._write = None
        if keys.rng.chance(0.3):
            return self._encode_get(keys.rng.choice(keys.fixed))
        key = keys.new()
        self._write = keys.ledger.add("strings", key)
        return self._encode_set(key)

    def judge(self, replies: list[Any]) -> str:
        if self._write is None:
            return self._keys.outcome(replies, expected=FIXED_VALUE.encode())
        return self._record(self._write, replies)

    def _encode_get(self, key: str) -> Message:
        return pipeline(f"GET {key}")

    def _encode_set(self, key: str) -> Message:
        return pipeline(f"SET {key} 1")


class HttpGetOrPut(GetOrSet):
    protocol = "http"

    def _encode_get(self, key: str) -> Message:
        return http_request("GET", "/v1/buckets/" + key.replace(":", "/keys/"))

    def _encode_set(self, key: str) -> Message:
        return http_request("PUT", "/v1/buckets/" + key.replace(":", "/keys/"), "1")


class Mget(Request):
    def attempt(self, now_ms: float, timeout_ms: float) -> Message:
        keys = self._keys
        # On slow cores, even an idle node cannot read all keys within a short timeout.
        self._count = FIXED_KEYS if keys.rng.chance(0.05) and timeout_ms > 900 else 16
        return pipeline(f"MGET {' '.join(keys.rng.sample(keys.fixed, self._count))}")

    def judge(self, replies: list[Any]) -> str:
        return self._keys.outcome(replies, expected=[FIXED_VALUE.encode()] * self._count)


class Counters(Request):
    """A rate limiter's pipeline."""

    def attempt(self, now_ms: float, timeout_ms: float) -> Message:
        counters = [self._keys.counter() for _ in range(2)]
        self._writes = [self._keys.ledger.add("strings", key) for key in counters]
        return pipeline(*[line for key in counters for line in (f"INCR {key}", f"EXPIRE {key} 100000000")])

    def judge(self, replies: list[Any]) -> str:
        outcomes = [self._record(write, replies, 2 * at) for at, write in enumerate(self._writes)]
        outcomes += [self._keys.outcome(replies, 2 * at + 1) for at in range(len(self._writes))]
        return outcomes[0] if len(set(outcomes)) == 1 else UNKNOWN


class Multi(Request):
    def attempt(self, now_ms: float, timeout_ms: float) -> Message:
        name = self._keys.counter()
        pair = f"{name}a", f"{name}b"
        self._keys.ledger.pairs[pair] = None
        self._write = self._keys.ledger.add("strings", *pair)
        return pipeline("MULTI", f"INCR {pair[0]}", f"INCR {pair[1]}", "EXEC")

    def judge(self, replies: list[Any]) -> str:
        for at, reply in enumerate(replies):
            if isinstance(reply, hiredis.ReplyError):
                return self._record(self._write, replies, at)
        if len(replies) == 4 and any(isinstance(one, Exception) for one in replies[3]):
            self._keys.ledger.report("atomic", f"a command of a MULTI failed: {replies[3]}")
        return self._record(self._write, replies, 3)


class PythonClient(Request):
    """`KV.GET` or `KV.PUT`, encoded by the Python client: with a deadline, and one operation id for all attempts."""

    has_retry_budget = True

    def __init__(self, keys: Keys) -> None:
        super().__init__(keys)
        bucket = keys.bucket.encode()
        if keys.rng.chance(0.3):
            self._write = Write()
            self._command = get_command(bucket, keys.rng.choice(keys.fixed).partition(":")[2], None)
        else:
            key = keys.new()
            self._write = keys.ledger.add("siblings", key)
            operation = (1 << 62) + next(keys.numbers)
            name = key.partition(":")[2]
            self._command = put_command(bucket, name, b"1", operation, None, None, None, None, None, False)

    @classmethod
    def pool(cls) -> str:
        return "unordered"

    @staticmethod
    def greeting(now_ms: float, timeout_ms: float) -> Message:
        return Message(cluster_command().payload(timeout_ms, now_ms))

    def attempt(self, now_ms: float, timeout_ms: float) -> Message:
        self._command.may_be_done = self._write.outcome == UNKNOWN
        return Message(self._command.payload(timeout_ms, now_ms))

    def judge(self, replies: list[Any]) -> str:
        return self._record(self._write, replies)


class UpdateItem(Request):
    """An increment as AWS's clients send it, with one invocation id for all attempts."""

    protocol = "http"

    def __init__(self, keys: Keys) -> None:
        super().__init__(keys)
        self._key = keys.counter()
        self._write = keys.ledger.add("items", self._key)
        self._id = next(keys.numbers)
        self._attempts = count(1)

    def attempt(self, now_ms: float, timeout_ms: float) -> Message:
        document = {
            "Key": {"id": {"S": self._key}},
            "UpdateExpression": "ADD visits :one",
            "ExpressionAttributeValues": {":one": {"N": "1"}},
        }
        fields = f"amz-sdk-invocation-id: {self._id}\r\namz-sdk-request: attempt={next(self._attempts)}\r\n"
        return dynamodb_request("UpdateItem", document, fields)

    def judge(self, replies: list[Any]) -> str:
        return self._record(self._write, replies)


KINDS: Final[dict[str, type[Request]]] = {
    "plain": GetOrSet,
    "mget": Mget,
    "incr": Counters,
    "multi": Multi,
    "python": PythonClient,
    "http": HttpGetOrPut,
    "dynamodb": UpdateItem,
}
"""The kinds, by their names for `--features`."""
