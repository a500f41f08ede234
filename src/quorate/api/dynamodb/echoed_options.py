"""Stores and reports a table's options for encryption and point-in-time recovery.

Quorate provides no encryption of tables, and provides recovery only while the cluster keeps a history. Infrastructure
code sets these options, and reads them back. Otherwise a reply that claims them is untrue, so enabling one needs the
bucket property `echo_aws`, and `quorate status` lists the tables. Disabling one is always allowed.
"""

from contextlib import suppress
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from quorate.api.dynamodb.call import PLACEHOLDER_AWS_ACCOUNT, Call, Document
from quorate.base.errors import Forbidden
from quorate.base.plain_text import quote_shell_word
from quorate.data.rights import Need, require
from quorate.data.tables.errors import invalid_parameter, unsupported
from quorate.data.tables.table import ENCRYPTION_SETTING, RECOVERY_SETTING, Table
from quorate.interface.backups.history import utc_text
from quorate.metadata.table_names import BUCKET_PREFIX

_RECOVERY_DAYS_DEFAULT: Final = 35
_DAY_MS: Final = 86_400_000
_KEY_ID_CHARACTERS_MAX: Final = 2_048
_RESTORE_REQUEST_BYTES_MAX: Final = 65_536
_Name = Annotated[str, msgspec.Meta(pattern=r"\A[\w.:/-]{0,1024}\Z")]


class _RestoreRequest(msgspec.Struct, rename="pascal"):
    source_table_name: _Name = ""
    source_table_arn: _Name = ""
    target_table_name: _Name = "NEW-TABLE"
    restore_date_time: Annotated[float, msgspec.Meta(ge=0, le=10**11)] | None = None


def with_encryption(call: Call, table: Table, request: Document) -> Table:
    """Apply the `SSESpecification` of CreateTable or UpdateTable, if there is one. Raises `TableError`."""
    given = request.get("SSESpecification")
    if given is None:
        return table
    if not given.get("Enabled"):
        for name in ("SSEType", "KMSMasterKeyId"):
            if name in given:
                raise invalid_parameter(f"{name} can not be specified if Enabled is false")
        return _with_setting(table, ENCRYPTION_SETTING, None)
    _require_permission(call, table, "SSESpecification", "Encrypt the disks of the nodes instead")
    description = {"Status": "ENABLED", "SSEType": given.get("SSEType", "KMS")}
    if key := given.get("KMSMasterKeyId"):
        description["KMSMasterKeyArn"] = _key_arn(call, key)
    return _with_setting(table, ENCRYPTION_SETTING, description)


def _key_arn(call: Call, key: str) -> str:
    if len(key) > _KEY_ID_CHARACTERS_MAX:
        raise invalid_parameter(f"KMSMasterKeyId has at most {_KEY_ID_CHARACTERS_MAX} characters")
    if key.startswith("arn:"):
        return key
    resource = key if key.startswith("alias/") else f"key/{key}"
    return f"arn:aws:kms:{call.region}:{PLACEHOLDER_AWS_ACCOUNT}:{resource}"


def with_recovery(call: Call, given: Document, table: Table) -> Table:
    """Apply a `PointInTimeRecoverySpecification`. Raises `TableError`."""
    if not given["PointInTimeRecoveryEnabled"]:
        return _with_setting(table, RECOVERY_SETTING, None)
    is_real = bool(call.catalog.node.admin.history.destination)
    if not is_real:
        _require_permission(call, table, "Point-in-time recovery", "Turn it on with `quorate backup DEST --history`")
    since_ms = table.settings.get(RECOVERY_SETTING, {}).get("SinceMs", call.session.now_ms())
    days = given.get("RecoveryPeriodInDays", _RECOVERY_DAYS_DEFAULT)
    return _with_setting(
        table, RECOVERY_SETTING, {"SinceMs": since_ms, "Days": days, **({"IsReal": True} if is_real else {})}
    )


def describe_recovery(call: Call, table: Table) -> Document:
    history, now_ms, stored = (
        call.catalog.node.admin.history,
        call.session.now_ms(),
        table.settings.get(RECOVERY_SETTING),
    )
    if stored is None or not (history.destination or table.echoes_recovery(False)):
        return {"PointInTimeRecoveryStatus": "DISABLED"}
    enabled = {"PointInTimeRecoveryStatus": "ENABLED", "RecoveryPeriodInDays": stored["Days"]}
    if history.destination:
        if history.window is None:
            return enabled
        # A table that is newer than the latest upload has no window of its own yet, and so reports that one second.
        earliest_s, latest_s = history.window
        earliest_s = min(max(earliest_s, table.created_ms // 1000 + 1), latest_s)
        return {**enabled, "EarliestRestorableDateTime": earliest_s, "LatestRestorableDateTime": latest_s}
    return {
        **enabled,
        "EarliestRestorableDateTime": max(stored["SinceMs"], now_ms - stored["Days"] * _DAY_MS) / 1000,
        "LatestRestorableDateTime": max(stored["SinceMs"], now_ms) / 1000,
    }


def recovery_advice(call: Call, operation: str, body: bytes) -> str:
    """Return the command that does the work of a refused operation on backups, or "" for another operation."""
    if operation not in ("RestoreTableToPointInTime", "RestoreTableFromBackup", "CreateBackup"):
        return ""
    try:
        request = msgspec.json.decode(body[:_RESTORE_REQUEST_BYTES_MAX], type=_RestoreRequest)
    except ValueError, RecursionError:
        request = _RestoreRequest()
    source = request.source_table_name or request.source_table_arn.rpartition("/")[2] or "TABLE"
    names = (quote_shell_word(f"{BUCKET_PREFIX.decode()}{one}") for one in (source, request.target_table_name))
    tables = "--bucket {} --as {}".format(*names)
    destination = call.catalog.node.admin.history.destination
    place = "DEST"
    with suppress(Forbidden):
        require(call.session.account, Need.ADMIN)
        place = quote_shell_word(destination or place)
    if operation == "CreateBackup":
        return f"Run `quorate backup {place}` instead, which includes every table. `quorate restore` loads it"
    if operation == "RestoreTableFromBackup":
        return f"Run `quorate restore {place} --id latest {tables}` instead. `quorate backup list` shows the other ids"
    to = "latest" if request.restore_date_time is None else utc_text(int(request.restore_date_time))
    command = f"`quorate restore {place} --to {to} {tables}`"
    return f"Run {command} instead" if destination else f"After `quorate backup DEST --history`, run {command} instead"


def _require_permission(call: Call, table: Table, option: str, advice: str) -> None:
    if not call.catalog.node.bucket_properties(table.bucket).echo_aws:
        raise unsupported(
            option,
            f"{advice}. To accept this option without providing it, run `quorate bucket set --defaults echo_aws=true`",
        )


def _with_setting(table: Table, name: str, value: Document | None) -> Table:
    others = {key: one for key, one in table.settings.items() if key != name}
    return replace(table, settings=others if value is None else {**others, name: value})
