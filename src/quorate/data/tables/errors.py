"""The errors of operations on tables. They use DynamoDB's types and messages, because programs match on both."""

from typing import Any, Final, Self

from quorate.base.errors import CallerError

INVALID_PARAMETER: Final = "One or more parameter values were invalid: "


class TableError(CallerError):
    """A request was refused, and has written nothing. `kind` is the error's type, and `fields` are added to the
    reply."""

    def __init__(self, kind: str, message: str, **fields: Any) -> None:
        super().__init__(message)
        self.kind = kind
        self.fields = fields
        self.older_wording = message
        """The message that DynamoDB gives for this error in scans, batched writes and transactions. DynamoDB validates
        those requests with older code."""

    def formerly(self, wording: str) -> Self:
        """Set `older_wording`, and return this error."""
        self.older_wording = wording
        return self


class WrongOperandType(TableError):
    """An update has applied an operator to a stored value of another type."""

    def __init__(self) -> None:
        super().__init__("ValidationException", "An operand in the update expression has an incorrect data type")


class KeyMismatch(TableError):
    """A key is missing, or has the wrong type. A transaction reports this among its cancellation reasons."""

    def __init__(self, message: str) -> None:
        super().__init__("ValidationException", message)


class IndexMismatch(KeyMismatch):
    """An attribute that is the key of an index has the wrong type."""


def invalid(message: str) -> TableError:
    return TableError("ValidationException", message)


def invalid_parameter(message: str) -> TableError:
    return invalid(INVALID_PARAMETER + message)


def not_found(detail: str = "") -> TableError:
    """DynamoDB gives a `detail` for operations on a table or stream, but none for operations on items."""
    return TableError("ResourceNotFoundException", "Requested resource not found" + (detail and f": {detail}"))


def unsupported(what: str, advice: str = "") -> TableError:
    return invalid(f"{what} is not supported by Quorate{advice and f'. {advice}'}")
