"""The check of a user's rights, which all front ends share."""

from quorate.base.errors import Forbidden
from quorate.interface.calls.need import Need as Need  # noqa: PLC0414
from quorate.metadata.users import Account

_BUCKET_BYTES_SHOWN = 128


def require_flush(account: Account) -> None:
    """Raise `Forbidden` if an admin has denied this user flushes, or the user may only read."""
    if not account.rights(True):
        raise Forbidden(
            f"user '{account.name}' may not write any bucket, and so may not flush. An admin can allow it with "
            "`quorate user set`"
        )
    if not account.user.may_flush:
        raise Forbidden(
            f"user '{account.name}' may not flush, nor delete tables. An admin can allow it with `quorate user set "
            "--flush`"
        )


def require(account: Account, need: Need, bucket: bytes = b"") -> None:
    """Raise `Forbidden` unless the user has this right."""
    if account.everything or need is Need.NOTHING:
        return
    if need not in (Need.READ, Need.WRITE):
        raise Forbidden(f"user '{account.name}' is no admin, and only admins may do this")
    if not (account.reads(bucket) if need is Need.READ else account.writes(bucket)):
        shown = bucket[:_BUCKET_BYTES_SHOWN].decode(errors="backslashreplace")
        advice = "An admin can allow it with `quorate user set`"
        raise Forbidden(f"user '{account.name}' may not {need.name.lower()} bucket '{shown}'. {advice}")
