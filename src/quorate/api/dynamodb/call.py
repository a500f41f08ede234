"""Defines `Operation`, the `Call` that each operation receives, and the shapes of common parameters."""

from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

from quorate.api.dynamodb.audited_writes import ItemAudit
from quorate.api.dynamodb.shapes import Shape
from quorate.data.rights import Need
from quorate.data.session import Session
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.idempotency import Attempt
from quorate.data.tables.local_catalog import local_session
from quorate.data.tables.table import Table, bucket_of
from quorate.data.tables.writes import Write

Document = dict[str, Any]

NO_BODY: Final[Document] = {}
"""An operation returns this object to send a reply without a body."""
PLACEHOLDER_AWS_ACCOUNT: Final = "000000000000"
TEXT: Final = Shape(str)
"""The shape of a string parameter."""
FLAG: Final = Shape(bool)
"""The shape of a boolean parameter."""
POSITIVE_INTEGER: Final = Shape(int, 1)
NAME: Final = Shape(str, 3, 255, is_name=True)
"""The shape of a table's or an index's name."""
TABLE_NAME: Final = Shape(str, 3, 255, is_name=True, may_be_arn=True)
ITEM_TABLE_NAME: Final = replace(TABLE_NAME, name_check="first")
"""The shape of the table name in item requests. DynamoDB reports only the first rule that such a name breaks, except in
updates and transactions."""
ATTRIBUTES: Final = Shape(dict)
"""An item, a key or a value. `data.tables.values` validates its content."""


class ReadResult(Document):
    """The reply to PartiQL statements that only read. The same operations can also write, so the retry cache needs this
    type to recognise a reply that it need not keep."""


class Call(NamedTuple):
    """The context in which one DynamoDB operation runs."""

    session: Session
    catalog: Catalog
    region: str = "us-east-1"
    """The region in the request's signature. It is used only in ARNs."""
    host: str = "localhost"
    attempt: Attempt | None = None
    """Identifies a write across its retries. It is None for reads, and if the client sends no invocation id."""
    on_table: Callable[[str, bool], None] | None = None
    """If this request is sampled, receives the name of each table that it uses, and True for a write."""
    audit: ItemAudit | None = None
    """Set if the audit log may need the request's writes."""

    def readable(self, name: str) -> Coroutine[Any, Any, Table]:
        """Look up the table `name`, which the user must have the right to read."""
        if self.on_table:
            self.on_table(name, False)
        return self.catalog.table(self.session, name, Need.READ)

    async def for_reading(self, name: str, request: Document) -> tuple[Call, Table]:
        """Look up the table `name`, and return it with the call that must read its items. That call uses this region's
        copies, unless `request` has `ConsistentRead`, or the table or its index has not arrived here yet."""
        if not request.get("ConsistentRead") and self.catalog.node.local_reader.is_enabled(bucket_of(name)):
            local = local_session(self.catalog, self.session)
            table = await self.catalog.read(local, bucket_of(name))
            if table and not table.deleting and ("IndexName" not in request or table.index(request["IndexName"])):
                if self.on_table:
                    self.on_table(name, False)
                return self._replace(session=local), table
        return self, await self.readable(name)

    def writable(self, name: str) -> Coroutine[Any, Any, Table]:
        """Look up the table `name`, which the user must have the right to write."""
        if self.on_table:
            self.on_table(name, True)
        return self.catalog.table(self.session, name, Need.WRITE)

    def audited[T](
        self, session: Session, writes: Sequence[Write], operation: Coroutine[Any, Any, T]
    ) -> Coroutine[Any, Any, T]:
        """Return the `operation` that applies `writes` in `session`, and have the audit log record its result."""
        return operation if self.audit is None else self.audit.run(session, writes, operation)

    def arn(self, table: Table) -> str:
        return f"arn:aws:dynamodb:{self.region}:{PLACEHOLDER_AWS_ACCOUNT}:table/{table.name}"


class Operation(NamedTuple):
    """One operation of DynamoDB's API: its handler, and the shape of its request."""

    run: Callable[[Call, Document], Coroutine[Any, Any, Document]]
    shape: Shape
    """The types and constraints that a request must satisfy."""
    is_audited: bool = False
    has_older_wording: bool = False
    """True if DynamoDB words this operation's errors in its older style (`TableError.older_wording`)."""
