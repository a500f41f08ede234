"""Chooses a command's route. It does no IO: `facts` gathers the facts, and `runners` starts the route's code.

`choose_route` runs once for each command, when it arrives. EXEC takes one route for all its queued commands, and
`exec_plans` starts that. A command means the same on every route. The routes differ in what they cost:

- **Alone**, a command takes the fewest steps. A read of one key stays a get, which needs no leader. A write that is one
  put stays a put, because a program also writes its completion record. Any other command on `conflicts=none` keys runs
  whole at their leader, where it cannot lose a race.
- **In a pipeline**, a command that waited for the reply before it would wait for a sync. So it takes a route on which
  it can start together with its neighbours, and that route keeps their order.

A route may still hand a command back. The fast path declines oversized arguments, and a leader declines a program that
needs another group or a pause. The command then runs in a session on this node.
"""

from enum import Enum, auto
from typing import Final

from quorate.api.resp.bucket_refusals import needs_consensus
from quorate.api.resp.command import Command, argument_bytes_of
from quorate.api.resp.shapes.classify import Shape
from quorate.api.resp.traffic.pipeline import READS
from quorate.base import limits
from quorate.data.keys import Key
from quorate.values.transactions.protocol import Group

_SEQUENCE_ARGUMENTS_MAX: Final = 512
_SEQUENCE_BYTES_MAX: Final = 64 * limits.KIB
"""Without `as_redis`, a larger command joins no sequence. If the leader declined it, it would hold up other keys."""
_NO_KEY: Final[Key] = (b"", b"")


class Route(Enum):
    # A command on its own.
    HANDLER = auto()
    """The command names no key, blocks, or cannot be part of a transaction. Its own handler does all the work."""
    FAST_PATH = auto()
    """One get or put, without a session or a coroutine."""
    SESSION = auto()
    """The command's function runs on this node, and sends its gets and puts."""
    PROGRAM = auto()
    """The command's function, or a whole MULTI, runs at the leader of its keys."""
    LOCAL_READ = auto()
    """A session reads `conflicts=none` keys from this region's copies."""

    # Pipelined commands that share their syncs.
    SEQUENCE = auto()
    """A program that reaches the leader in order with its neighbours."""
    SINGLE_REQUEST = auto()
    """A plain GET or SET in such a sequence. The leader needs no session for it."""
    JOINED = auto()
    """Consecutive commands and MULTIs on one always-writable key run as one write."""
    MERGED = auto()
    """Consecutive MSETs of always-writable keys run as one multi-put."""
    SET_RUN = auto()
    """SETs of always-writable keys with one `{tag}` go to one coordinator, which keeps their order."""
    READ_RUN = auto()
    """Reads of such keys run side by side, and are repeated if they may be out of order."""

    # Only EXEC.
    REPLAY = auto()
    """The commands need no transaction, so each takes its own route."""
    ON_KEY = auto()
    """The commands run on a copy of their one always-writable key, and commit as one write."""
    MULTI_PUT = auto()
    """The commands overwrite several always-writable keys in one step."""
    SNAPSHOT = auto()
    """The commands read several always-writable keys as of one moment."""
    REFUSED = auto()
    """The commands would need a transaction on always-writable keys."""


class Place(Enum):
    """Where a command stands among the other commands of its connection."""

    ALONE = auto()
    """It has no neighbour to share a sync with. It may still have to wait for earlier commands."""
    IN_CROWD = auto()
    """It is alone, but with `as_redis`, other clients are keeping the only leader of its bucket busy."""
    PIPELINED = auto()
    """It would wait for an earlier command, or follows one whose order it must keep."""
    ORDERED = auto()
    """It is pipelined with `as_redis`, so it follows all earlier commands, whatever their keys."""


class Bucket(Enum):
    """The kind of the bucket of a command's first key."""

    UNKNOWN = auto()
    """The command names no valid key, or its route does not depend on the bucket."""
    ALWAYS_WRITABLE = auto()
    CONSENSUS = auto()


class Locality(Enum):
    """Where a read of `conflicts=none` keys may be served. Only READONLY allows this region's copies."""

    CONSISTENT = auto()
    LOCAL = auto()
    LOCAL_IF_CUT_OFF = auto()
    """It takes a usual route, and reads locally if a cut that has just begun makes that fail."""


class Facts:
    """What the connection knows about a command that has arrived. The defaults describe one without keys."""

    def __init__(self, place: Place, fits_fast_path: bool = False, locality: Locality = Locality.CONSISTENT) -> None:
        self.place = place
        self.fits_fast_path = fits_fast_path
        self.locality = locality
        self.shape: Shape | None = None
        """For EXEC, the shape of the queued commands."""

        # Its keys.
        self.key = _NO_KEY
        """The first key, unless `bucket` is unknown."""
        self.bucket = Bucket.UNKNOWN
        self.name_count = 0
        """How many arguments are keys."""
        self.has_one_key = False
        """True if all those arguments name the same key."""
        self.is_read_only = False
        """True if the first key's bucket refuses writes."""
        self.stays_writable = False
        """True if all keys are always writable, even after a change of buckets that is under way."""
        self.group: Group = ()
        """The replica group whose sequence a pipelined command can join."""

        # Its neighbours.
        self.waits = False
        """True if it would wait for an earlier command on its keys, or is an increment before its EXPIRE. With
        `as_redis`, a write always waits, and a read does if it directly follows a write of its key."""
        self.shares_tag = False
        """True if its neighbours probably use other keys of its `{tag}`."""

        # Its code.
        self.may_pop = False
        """True for a script that mentions a pop, or that this node cannot inspect."""
        self.may_publish = False
        """True for a script that mentions PUBLISH. Its reply counts only this node's subscribers."""


def choose_route(command: Command, arguments: list[bytes], facts: Facts) -> Route:
    if facts.shape is not None:
        return _route_of_exec(facts.shape, facts)
    if facts.locality is Locality.LOCAL:
        return Route.LOCAL_READ
    if not command.may_travel:
        return Route.HANDLER if facts.locality is Locality.CONSISTENT else Route.SESSION
    shared: Route | None = None
    if facts.place is Place.ORDERED:
        shared = _route_in_order(command, arguments, facts)
    elif facts.place is Place.PIPELINED:
        shared = _route_in_pipeline(command, arguments, facts)
    if shared is not None:
        return shared
    if facts.bucket is Bucket.CONSENSUS and _is_better_as_program(command, arguments, facts):
        return Route.PROGRAM
    return Route.FAST_PATH if facts.fits_fast_path else Route.SESSION


def _route_of_exec(shape: Shape, facts: Facts) -> Route:
    if shape is Shape.TRANSACTION:
        return Route.SEQUENCE if facts.place is Place.ORDERED or facts.group else Route.PROGRAM
    if shape is Shape.ONE_KEY:
        return Route.ON_KEY if facts.place is Place.ALONE else Route.JOINED
    if shape is Shape.OVERWRITES:
        return Route.MULTI_PUT
    if shape is Shape.READS:
        return Route.SNAPSHOT
    return Route.REFUSED if shape is Shape.NOT_ATOMIC else Route.REPLAY


def _route_in_order(command: Command, arguments: list[bytes], facts: Facts) -> Route | None:
    """With `as_redis`, all commands join one sequence, unless they use an always-writable key."""
    if facts.waits and _fits_join(command, arguments, facts):
        return Route.JOINED
    if is_unordered_read(command, facts):
        return Route.READ_RUN if facts.shares_tag and _fits_run(command, arguments, facts) else None
    return _route_in_sequence(command, facts)


def _route_in_pipeline(command: Command, arguments: list[bytes], facts: Facts) -> Route | None:
    if facts.group and _fits_sequence(command, arguments, facts):
        return _route_in_sequence(command, facts)
    if facts.shares_tag and _fits_run(command, arguments, facts):
        return Route.READ_RUN if command.kind == READS else Route.SET_RUN
    if facts.waits and _fits_join(command, arguments, facts):
        return Route.JOINED
    if facts.waits and command.may_merge and facts.stays_writable and not facts.has_one_key:
        return Route.MERGED
    return None


def _route_in_sequence(command: Command, facts: Facts) -> Route:
    fast_path = command.fast_path
    is_single_request = facts.fits_fast_path and fast_path is not None and fast_path.in_sequence is not None
    return Route.SINGLE_REQUEST if is_single_request else Route.SEQUENCE


def is_unordered_read(command: Command, facts: Facts) -> bool:
    """True for a read that may overtake other reads, because its bucket is eventually consistent or read-only."""
    is_read = command.kind == READS and command.on_one_key
    return is_read and (facts.bucket is Bucket.ALWAYS_WRITABLE or facts.is_read_only)


def _is_better_as_program(command: Command, arguments: list[bytes], facts: Facts) -> bool:
    if not command.may_travel_alone or len(arguments) > command.program_arguments_max:
        return False
    if facts.name_count > 1:
        return True
    if command.is_one_get:
        return False
    is_one_put = command.is_one_put
    if is_one_put if isinstance(is_one_put, bool) else is_one_put(arguments):
        return facts.place is Place.IN_CROWD
    return True


def _fits_sequence(command: Command, arguments: list[bytes], facts: Facts) -> bool:
    if "stays_with_client" in command.traits or facts.may_publish or len(arguments) > _SEQUENCE_ARGUMENTS_MAX:
        return False
    return argument_bytes_of(arguments) <= _SEQUENCE_BYTES_MAX


def _fits_run(command: Command, arguments: list[bytes], facts: Facts) -> bool:
    """True for a small read, or an unconditional SET, of one always-writable key."""
    if not command.may_join_run or len(arguments) > limits.PIPELINE_REQUEST_ARGUMENTS:
        return False
    if facts.bucket is not Bucket.ALWAYS_WRITABLE or not facts.stays_writable:
        return False
    overwrites = command.traits.get("overwrites", True)
    return overwrites if isinstance(overwrites, bool) else overwrites(arguments)


def _fits_join(command: Command, arguments: list[bytes], facts: Facts) -> bool:
    """True for a small command on one always-writable key, which its bucket supports."""
    if facts.bucket is not Bucket.ALWAYS_WRITABLE or not facts.has_one_key or not command.may_join or facts.may_pop:
        return False
    if len(arguments) > limits.PIPELINE_REQUEST_ARGUMENTS:
        return False
    is_small = argument_bytes_of(arguments) <= limits.PIPELINE_REQUEST_BYTES
    return is_small and not needs_consensus(command, arguments, [facts.key] * facts.name_count)
