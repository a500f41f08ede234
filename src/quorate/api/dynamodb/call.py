"""What an operation gets, and how it is declared."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from quorate.api.dynamodb.shapes import Shape
from quorate.data.rights import Need
from quorate.data.session import Session
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.receipts import Attempt
from quorate.data.tables.table import Table

Document = dict[str, Any]

NO_BODY: Final[Document] = {}
"""An operation that returns this very object has a reply without a body."""
ACCOUNT: Final = "000000000000"
TEXT: Final = Shape(str)
FLAG: Final = Shape(bool)
POSITIVE: Final = Shape(int, 1)
NAME: Final = Shape(str, 3, 255, is_name=True)
TABLE_NAME: Final = Shape(str, 3, 255, is_name=True, may_be_arn=True)
ITEM_TABLE_NAME: Final = replace(TABLE_NAME, name_check="first")
"""In a request for items, except for updates and transactions."""
ATTRIBUTES: Final = Shape(dict)
"""An item, a key or a value. `data.tables.values` checks it."""


class Call(NamedTuple):
    session: Session
    catalog: Catalog
    region: str = "us-east-1"
    """The one that the client has signed for. It only appears in ARNs."""
    host: str = "localhost"
    attempt: Attempt | None = None
    """Of a write whose client sends an id."""

    def readable(self, name: str) -> Coroutine[Any, Any, Table]:
        return self.catalog.table(self.session, name, Need.READ)

    def writable(self, name: str) -> Coroutine[Any, Any, Table]:
        return self.catalog.table(self.session, name, Need.WRITE)

    def arn(self, table: Table) -> str:
        return f"arn:aws:dynamodb:{self.region}:{ACCOUNT}:table/{table.name}"


class Operation(NamedTuple):
    run: Callable[[Call, Document], Coroutine[Any, Any, Document]]
    shape: Shape
    is_audited: bool = False
    has_older_wording: bool = False
    """See `TableError.older_wording`."""
