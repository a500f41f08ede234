"""Puts a whole collection from a typed value, and makes retries of such puts safe.

Collections store no operation id, so a record cannot show that an earlier attempt was applied, and applying it again
would undo every write since. So a retry reads the key first, and is applied only in two cases:
- The key's latest write is older than the first attempt, by more than the clock skew.
- The key holds exactly this value, with the expiry that an attempt would have given it.

The retry of a large value also succeeds, without a write, if the key has grown from that value, as it does during an
import. Small values are excluded, because a program may reset a set to the same few members repeatedly. In all other
cases the outcome is unknown.
"""

from typing import Final

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name
from quorate.base.limits import KIB
from quorate.data import paged_reads, slices
from quorate.data.failures import Failed
from quorate.data.session import Session
from quorate.data.ttls import with_expiry
from quorate.data.typed.typed_values import as_sibling, as_typed_put
from quorate.data.types.streams.stored import HEAD
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Context, Elements
from quorate.storage.element_types import ElementValue
from quorate.values.elements.changes import IF_UNCHANGED
from quorate.values.elements.elements import value_of
from quorate.values.plain.operations import AGE_ASSUMED, OUTCOME_FORGOTTEN, age_of
from quorate.values.requests import FIRST_ATTEMPT, ChangeElements, PutRequest, WriteEnvelope

_EXPIRY_SLACK_MS: Final = 5_000
"""Tolerance for comparing expiries. A TTL is rounded to seconds, and counts from the arrival of its attempt."""
_RETRY_AGE_ROUNDING_MS: Final = 100
"""Clients round the age of a retry to a multiple of this."""
_LOOKUPS_PER_STEP: Final = 256
_LARGE_MEMBERS: Final = 100
_LARGE_BYTES: Final = 64 * KIB
"""A value counts as large if it has this many bytes or `_LARGE_MEMBERS` members. The first part of a collection that is
exported in parts is always large."""
_REGION_UNREACHABLE: Final = (
    "cannot check whether an earlier attempt was applied, as another region is unreachable; retry later"
)
_CHANGED_SINCE_ATTEMPT: Final = "an earlier attempt may have been done, and the key has just changed; retry later"


async def put(session: Session, request: PutRequest) -> PutResult:
    """Replace all that the key holds by the typed value in `request`."""
    # A node that is not serving does not know the bucket's mode. Assume `conflicts=none`, which allows all types, so
    # that the put fails as unavailable instead of as invalid.
    is_consensus_key = session.is_consensus_key((request.bucket, request.key)) or not session.store.serves
    if request.inherits_expiry and request.condition:
        # Changes cannot inherit a TTL, so read it. If it changes before the write, the condition fails.
        found = await session.get((request.bucket, request.key))
        request = with_expiry(request, found.own_expiry_ms, session.now_ms())
    write = await _convert_to_changes(session, request, session.now_ms(), is_consensus_key)
    if not may_undo_writes(request):
        return await session.put(write)
    found = await _read_before_retry(session, request)
    if not is_untouched(session, request, found, is_consensus_key):
        if await _has_grown_from(session, request, found, write):
            # The writer has not seen the other members, so its context must not cover them.
            return PutResult(Context({}, found.context.time, found.context.key_hash), 1)
        began_ms = _start_of_ttl(session, request, found)
        if began_ms is None or not await _has_exact_members(session, found, write):
            raise Failed(OUTCOME_FORGOTTEN)
        write = await _convert_to_changes(session, request, began_ms, is_consensus_key)
    if is_consensus_key:
        write = replace(write, condition=IF_UNCHANGED, context=found.context)
    result = await session.put(write)
    if not result.done:
        raise Failed(Failure("unknown", _CHANGED_SINCE_ATTEMPT))
    return result


async def may_repeat_element_write(
    session: Session, retry: WriteEnvelope, name: bytes, wanted: list[ElementValue]
) -> bool:
    """True if `retry`, which leaves the element `name` with the `wanted` value or with none, undoes no later write."""
    key = (retry.bucket, retry.key)
    found = await _read_before_retry(session, retry)
    held: Elements = ()
    if found.collection is not None:
        held = await paged_reads.read_collection(session, key, found, lambda members: members.named(name))
    if wanted == ([value_of(held)] if held else []):
        return True
    if held:  # Writes of other elements do not matter. An absent element has no time, so the key's time counts.
        found = replace(found, context=replace(found.context, time=max([one.time for one in held])))
    return is_untouched(session, retry, found, session.is_consensus_key(key))


async def _convert_to_changes(
    session: Session, request: PutRequest, now_ms: int, is_consensus_key: bool
) -> ChangeElements:
    return await slices.run_in_steps(session, as_typed_put(request, now_ms, is_consensus_key))


def may_undo_writes(request: PutRequest) -> bool:
    """True if `request` is a retry that could overwrite what other clients have written since its first attempt."""
    if not (request.repeated and request.operation) or request.age_ms == FIRST_ATTEMPT:
        return False
    if request.age_ms >= AGE_ASSUMED:
        return False  # Old clients mark even their first attempts as retries.
    # While a bulk load is preparing a bucket's next contents, no other client writes there, so a retry undoes nothing.
    return bucket_name(request.bucket) == request.bucket


async def _read_before_retry(session: Session, request: WriteEnvelope) -> GetResult:
    properties = session.store.bucket_properties(request.bucket)
    try:
        return await session.get((request.bucket, request.key), max(properties.r_before_write, majority(properties.n)))
    except Failed as error:
        raise Failed(error.failure.after("an earlier attempt may have been done, and the key cannot be read")) from None


def is_untouched(session: Session, request: WriteEnvelope, found: GetResult, is_consensus_key: bool) -> bool:
    """True if nothing has written the key since the first attempt. Raises `Failed` if that cannot be checked, because
    another region is unreachable."""
    bounds = session.database.store.history_bounds(request.bucket, request.key)
    if not is_consensus_key and not bounds.reaches_all_regions:
        raise Failed(Failure("unknown", _REGION_UNREACHABLE))
    if request.age_ms >= bounds.grace_ms:
        return False
    if not found.context.clock:
        return True
    written_ms = found.context.time >> LOGICAL_BITS
    return written_ms + bounds.skew_ms < session.now_ms() - age_of(request)


async def _has_grown_from(session: Session, request: PutRequest, found: GetResult, write: ChangeElements) -> bool:
    """True if `write` is large, and the key shows that an earlier attempt stored its members and that other members
    were added afterwards."""
    if found.collection is None or (len(write.changes) <= _LARGE_MEMBERS and len(request.value) < _LARGE_BYTES):
        return False
    wanted = await _assigned_members(session, write)
    wanted.pop(HEAD, None)  # Each part of a stream overwrites the head.
    names, stored = list(wanted), paged_reads.members_in(session, (write.bucket, write.key), found)
    times, other_times = list[int](), list[int]()

    def compare(begin: int, end: int) -> Elements:
        named, beside = stored.all_named(names[begin:end]), stored.slice(begin, min(end, size))
        times.extend(
            elements[-1].time
            for elements in named
            if elements and all(one.value == wanted[one.name] for one in elements)
        )
        other_times.extend(element.time for element in beside if element.name not in wanted and element.name != HEAD)
        return ()

    # Reading the first `len(names) + 2` members is enough: if the key has members that `write` lacks, at least one of
    # them is in that range.
    size, step = await paged_reads.read_fetching_pages(session.store, lambda: (len(stored), stored.chunk_members()))
    await paged_reads.read_in_parts(
        session, range(min(size, len(names) + 2)), min(step, _LOOKUPS_PER_STEP), compare, len
    )
    if not times or len(times) < len(names) or not other_times or min(other_times) <= min(times):
        return False
    # Allow for no clock skew here, or an earlier put of the same value could be mistaken for this one.
    return (min(times) >> LOGICAL_BITS) + _RETRY_AGE_ROUNDING_MS >= session.now_ms() - age_of(request)


def _start_of_ttl(session: Session, request: PutRequest, found: GetResult) -> int | None:
    """Return the time at which an attempt at this put must have arrived, if it set the key's current expiry. Returns
    None if no attempt could have set that expiry."""
    now_ms = session.now_ms()
    if found.collection is None:
        return now_ms
    expiry_ms = found.collection.expiry_ms
    if request.expiry_ms:
        return now_ms if request.expiry_ms == expiry_ms else None
    if request.ttl_ms < 0:
        return now_ms if found.own_expiry_ms < 0 else None
    if not request.ttl_ms or not expiry_ms:
        return now_ms if request.ttl_ms == expiry_ms else None
    began_ms = expiry_ms - request.ttl_ms
    return began_ms if -_EXPIRY_SLACK_MS <= now_ms - began_ms <= age_of(request) + _EXPIRY_SLACK_MS else None


async def _has_exact_members(session: Session, found: GetResult, write: ChangeElements) -> bool:
    """True if the key has exactly the members that `write` assigns."""
    if found.collection is None:
        return not found.found and len(write.changes) == 1
    key = (write.bucket, write.key)
    try:
        collection = (await paged_reads.as_one_value(session, key, found)).collection
        if collection is None:
            return False
        value = await slices.run_in_steps(session, as_sibling(collection))
        stored = await _convert_to_changes(session, PutRequest(*key, value.value, value.content_type), 0, True)
    except CallerError:
        return False  # The stored collection is too large to have come from one write.
    return await _assigned_members(session, stored) == await _assigned_members(session, write)


async def _assigned_members(session: Session, write: ChangeElements) -> dict[bytes, object]:
    """Return the members that `write` assigns, with their values."""
    kind, members = write.changes[0].name, dict[bytes, object]()
    await slices.convert_slices(
        session,
        list(write.changes[1:]),
        lambda part: members.update({one.name: one.value for one in part if one.name[:1] == kind}),
    )
    return members
