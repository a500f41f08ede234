"""Gathers the facts for `choice.choose_route`. It looks up only those that can matter in a command's place."""

from typing import Final

from quorate.api.resp.client_state import CONSISTENT_READS, LOCAL_READS
from quorate.api.resp.command import BLOCKING, Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.local_reads import consensus_buckets_of
from quorate.api.resp.ordering import tickets
from quorate.api.resp.routes.choice import Bucket, Facts, Locality, Place
from quorate.api.resp.shapes.classify import Shape
from quorate.api.resp.traffic.pipeline import READS, QueuedCommands, Ticket
from quorate.base import limits
from quorate.base.errors import CallerError
from quorate.base.keyspace import hashed_part, split_name
from quorate.data.keys import Key

_CROWD_REQUESTS_MIN: Final = 4
"""With this many requests of other clients in flight, a put is cheaper as a program."""
_INSPECTED_ARGUMENTS_MAX: Final = limits.ISOLATED_KEYS_MAX + 1
"""A longer command runs in a session anyway, and listing its keys here would stall the node."""
_PIPELINED_MULTI_COMMANDS_MAX: Final = 1_024
_PIPELINED_MULTI_BYTES_MAX: Final = 16 * limits.KIB
"""A larger MULTI runs alone, so that the waiting ones of a pipeline hold little memory."""
_ALONE: Final = Facts(Place.ALONE)
_ALONE_AND_FAST: Final = Facts(Place.ALONE, True)


def facts_alone(connection: RespConnection, command: Command, arguments: list[bytes]) -> Facts:
    """Return the facts of a command that has no neighbour to share a sync with."""
    may_be_in_crowd = command.joins_program_batches and connection.pipeline.is_ordered
    if may_be_in_crowd and connection.server.queue.in_flight >= _CROWD_REQUESTS_MIN:
        in_crowd = _facts_in_crowd(connection, arguments[1])
        if in_crowd is not None:
            return in_crowd
    if connection.state.reads == CONSISTENT_READS:
        # A single get or put takes the same route in every bucket.
        if command.fits_fast_path(arguments):
            return _ALONE_AND_FAST
        if not command.may_travel_alone or command.is_always_one_put:
            return _ALONE
    facts = _facts_in(Place.ALONE, connection, command, arguments)
    if command.script is not None and not facts.name_count and connection.pipeline.is_ordered:
        facts.bucket = Bucket.CONSENSUS  # With `as_redis`, the keys that it does not declare are in its database.
    return facts


def facts_in_order(connection: RespConnection, command: Command, arguments: list[bytes]) -> Facts:
    """Return the facts of a command that is pipelined with `as_redis`."""
    facts = _facts_in(Place.ORDERED, connection, command, arguments)
    if facts.bucket is not Bucket.ALWAYS_WRITABLE or not facts.has_one_key:
        return facts
    facts.waits = command.kind != READS or facts.key == connection.pipeline.last_joined_key
    if command.kind == READS and hashed_part(arguments[1]) != arguments[1]:
        facts.shares_tag = True
        facts.stays_writable = _stay_writable(connection, [facts.key])
    if command.script is not None:
        facts.may_pop = _script_may_pop(connection, command, arguments)
    return facts


def facts_in_pipeline(connection: RespConnection, command: Command, arguments: list[bytes], ticket: Ticket) -> Facts:
    """Return the facts of a command that has a ticket for its keys, without `as_redis`."""
    streak = connection.pipeline.streak
    shares_tag = bool(ticket.tagged) and tickets.has_neighbours(connection, ticket)
    if ticket.runs_alone or not command.may_travel:
        return facts_alone(connection, command, arguments)
    follows_neighbour = streak is not None or shares_tag
    joins_next = command.is_increment and tickets.precedes_its_expire(connection, arguments[1])
    if not (follows_neighbour or joins_next) and not tickets.would_wait(connection, command, ticket):
        return facts_alone(connection, command, arguments)
    facts = _facts_in(Place.PIPELINED, connection, command, arguments)
    if facts.bucket is Bucket.CONSENSUS:
        _add_group(connection, command, arguments, facts)
    elif facts.bucket is Bucket.ALWAYS_WRITABLE:
        facts.shares_tag = shares_tag
        would_wait = not follows_neighbour or tickets.would_wait(connection, command, ticket)
        # Changes of different members share a write at their coordinator anyway, which costs less than joining them.
        facts.waits = joins_next or (would_wait and not connection.pipeline.key_order.can_run_beside_waiting(ticket))
        if command.may_merge or (shares_tag and command.may_join_run):
            facts.stays_writable = _stay_writable(connection, _keys_of(connection, command, arguments, facts))
        if command.script is not None:
            facts.may_pop = _script_may_pop(connection, command, arguments)
    if streak is not None and streak.has_multi and facts.group != streak.group:
        facts.place = Place.ALONE  # Nothing overtakes an EXEC.
    return facts


def facts_of_exec(
    connection: RespConnection, queued: QueuedCommands, shape: Shape, keys: dict[Key, None], must_run_alone: bool
) -> Facts:
    """Return the facts of an EXEC. It `must_run_alone` if it watches keys, or not all commands run together."""
    facts = Facts(Place.ALONE)
    facts.shape = shape
    pipeline = connection.pipeline
    is_pipelined = connection.flow.parser.has_more or not pipeline.key_order.is_idle()
    is_small = len(queued.commands) <= _PIPELINED_MULTI_COMMANDS_MAX and queued.held_bytes <= _PIPELINED_MULTI_BYTES_MAX
    if must_run_alone or not is_pipelined or not is_small or (shape is Shape.ONE_KEY and pipeline.streak is not None):
        return facts
    if any(map(connection.server.may_pop, queued.commands)):
        return facts  # A client that leaves would lose the elements of all pops under way.
    facts.place = Place.ORDERED if pipeline.is_ordered else Place.PIPELINED
    if shape is Shape.TRANSACTION and not pipeline.is_ordered:
        facts.group = pipeline.sequence.outbox.batches.group_for(list(keys))
    return facts


def _facts_in_crowd(connection: RespConnection, name: bytes) -> Facts | None:
    """Return the facts of a change of the key `name` on a busy node, or None unless one leader has all its bucket."""
    try:
        key = connection.state.key(name)
    except CallerError:
        return None
    if not connection.pipeline.sequence.outbox.batches.only_group_of(key[0]):
        return None
    facts = Facts(Place.IN_CROWD)
    facts.key = key
    facts.bucket = Bucket.CONSENSUS
    facts.name_count = 1
    facts.has_one_key = True
    return facts


def _facts_in(place: Place, connection: RespConnection, command: Command, arguments: list[bytes]) -> Facts:
    """Return the facts that do not depend on the command's neighbours."""
    state = connection.state
    locality = Locality.CONSISTENT if state.reads == CONSISTENT_READS else _locality_of(connection, command, arguments)
    facts = Facts(place, locality is Locality.CONSISTENT and command.fits_fast_path(arguments), locality)
    try:
        if command.on_one_key:
            names = arguments[1:2]
        else:
            names = command.keys(arguments) if len(arguments) <= _INSPECTED_ARGUMENTS_MAX else []
        if not names:
            return facts
        facts.name_count = len(names)
        facts.key = state.key(names[0])
    except CallerError:
        return facts  # The command fails when it runs.
    facts.has_one_key = len(names) == 1 or names.count(names[0]) == len(names)
    properties = connection.store.bucket_properties(facts.key[0])
    facts.bucket = Bucket.CONSENSUS if properties.uses_consensus else Bucket.ALWAYS_WRITABLE
    facts.is_read_only = bool(properties.read_only)
    return facts


def _locality_of(connection: RespConnection, command: Command, arguments: list[bytes]) -> Locality:
    """Return where a client that has sent READONLY may read (`local_reads`)."""
    if "readonly" not in command.flags or command.run is None or command.script is not None:
        return Locality.CONSISTENT
    if not connection.store.ring().further:
        return Locality.CONSISTENT
    if BLOCKING in command.flags and b"BLOCK" in [one.upper() for one in arguments[1:4]]:
        return Locality.CONSISTENT
    state = connection.state
    buckets = consensus_buckets_of(connection, command, arguments)
    reader = connection.store.local_reader
    if not buckets or not all(map(reader.covers if state.reads == LOCAL_READS else reader.is_enabled, buckets)):
        return Locality.CONSISTENT
    if state.reads == LOCAL_READS or state.reported_master() is not None or any(map(reader.is_cut_off, buckets)):
        return Locality.LOCAL
    return Locality.LOCAL_IF_CUT_OFF


def _keys_of(connection: RespConnection, command: Command, arguments: list[bytes], facts: Facts) -> list[Key]:
    """Return the command's distinct keys, or none if one is invalid."""
    if facts.name_count == 1:
        return [facts.key]
    try:
        return [split_name(name) for name in dict.fromkeys(connection.state.key_names(command, arguments))]
    except CallerError:
        return []


def _add_group(connection: RespConnection, command: Command, arguments: list[bytes], facts: Facts) -> None:
    keys = _keys_of(connection, command, arguments, facts)
    if keys:
        facts.group = connection.pipeline.sequence.outbox.batches.group_for(keys)
    code = None if command.script is None else connection.server.cached_code(command.script, arguments[1])
    facts.may_publish = code is not None and tickets.mentions_publish(code)


def _stay_writable(connection: RespConnection, keys: list[Key]) -> bool:
    checked: bytes | None = None
    for bucket, _ in keys:
        if bucket != checked and connection.store.bucket_properties(bucket, True).uses_consensus:
            return False
        checked = bucket
    return checked is not None


def _script_may_pop(connection: RespConnection, command: Command, arguments: list[bytes]) -> bool:
    assert command.script is not None
    server = connection.server
    is_known = connection.store.serves and server.cached_code(command.script, arguments[1]) is not None
    return not is_known or server.may_pop(arguments)
