"""Stops commands on whole buckets from deleting a protected table, or from making a table unusable.

These checks prevent mistakes. They are not atomic with the command that follows them.
"""

from collections.abc import Iterable, Mapping
from functools import partial

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.steps import Wait
from quorate.data.fan_out import for_each
from quorate.data.session import Session
from quorate.data.tables.storage import TABLE_DECODER, privileged_session
from quorate.data.tables.table import DESCRIPTION_KEY, Table
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import Context
from quorate.interface.store import Store
from quorate.interface.undo import RollbackPreview
from quorate.metadata.bucket_epochs import Author, Undo
from quorate.metadata.rollback_choice import undo_to_roll_back
from quorate.metadata.table_names import BUCKET_PREFIX


async def check_deletion(session: Session, buckets: Iterable[bytes]) -> None:
    """Raise `CallerError` if one of these buckets holds a table with deletion protection."""
    candidates = [bucket for bucket in buckets if bucket.startswith(BUCKET_PREFIX)]
    tables = await for_each(session, candidates, lambda bucket: _read_table_in(session, bucket))
    for bucket, table in zip(candidates, tables, strict=True):
        if table is not None and table.protected:
            raise CallerError(
                f"{_describe_table_bucket(bucket)} with deletion protection. Disable that with UpdateTable first"
            )


async def check_rollback(session: Session, node: Store, name: bytes, undo_id: int) -> None:
    """Raise `CallerError` if a rollback would hide a protected table. It may undo a load that has replaced one."""
    tables = [bucket for bucket in node.buckets() if bucket.startswith(BUCKET_PREFIX)]
    if not tables or not node.serves:
        return
    versions = node.admin.undo.versions()
    number = undo_to_roll_back(versions, name, undo_id)
    after = versions.rolled_back(name, number, Undo(Author("rollback")), node.ring().version + 1)
    for bucket in tables:
        table = await _read_table_in(session, bucket) if after.live(bucket) != versions.epochs.live(bucket) else None
        if table is None or not table.protected:
            continue
        earlier = None if number else await Wait[RollbackPreview | Failure](partial(node.admin.undo.preview, bucket, 0))
        if not isinstance(earlier, RollbackPreview) or not earlier.returned_keys:
            raise CallerError(
                f"nothing was changed: {_describe_table_bucket(bucket)} with deletion protection, which the rollback "
                "would hide. Roll back other buckets by name, or disable the protection with UpdateTable"
            )


async def check_properties(session: Session, bucket: bytes, changes: Mapping[str, str]) -> None:
    """Raise `CallerError` if the changes would remove `conflicts=none` from a table's bucket."""
    hides = bucket.startswith(BUCKET_PREFIX) and changes.get("conflicts", "none").lower() != "none"
    if hides and await _read_table_in(session, bucket) is not None:
        raise CallerError(f"{_describe_table_bucket(bucket)}, which needs conflicts=none. Delete the table first")


async def context_of_kept_description(session: Session, bucket: bytes, imported: bytes) -> Context | None:
    """An import only adds items to a live table. Return the context of its description, or None if there is no table,
    and `imported` may be stored. Raises `CallerError` if the table could not show the imported items."""
    found = await session.get((bucket, DESCRIPTION_KEY))
    table = _decode_table(found)
    if table is None or table.deleting:
        return None
    if TABLE_DECODER.decode(imported).key_schema != table.key_schema:
        raise CallerError(f"{_describe_table_bucket(bucket)} with a different key schema. Import under another name")
    return found.context


def _describe_table_bucket(bucket: bytes) -> str:
    return f"bucket '{bucket.decode(errors='replace')}' holds a DynamoDB table"


async def _read_table_in(session: Session, bucket: bytes) -> Table | None:
    key = (bucket, DESCRIPTION_KEY)
    if not session.is_consensus_key(key):
        return None
    # Read with all rights, because the protection also applies to users who may not read the table.
    return _decode_table(await privileged_session(session).get(key))


def _decode_table(found: GetResult) -> Table | None:
    try:
        return TABLE_DECODER.decode(found.siblings[-1].value)
    except IndexError, ValueError, RecursionError:
        return None  # A value that is not a table description must not prevent deleting the bucket.
