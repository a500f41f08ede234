"""Who a client is, and how it names keys. This is all that a data command knows about its client, so a leader can
rebuild it for a client of another node (`leader.runner`)."""

from typing import Final

from quorate.api.certificate_users import CertifiedName
from quorate.api.logins import Login
from quorate.api.resp import replies
from quorate.api.resp.bucket_refusals import check_internal_keys, may_use_internal_key
from quorate.api.resp.command import Command
from quorate.api.resp.listener import RespListener
from quorate.api.resp.peers.shared_address import SharedAddress
from quorate.api.resp.rights import check_rights, is_known_allowed, used_bucket
from quorate.base import databases
from quorate.base.errors import CallerError
from quorate.base.keyspace import is_bucket_name, split_name
from quorate.base.members import Member
from quorate.data.keys import Key
from quorate.interface.client_tools import Tool
from quorate.interface.own_writes import OwnWrites
from quorate.interface.reports.key_clients import Sender
from quorate.interface.reports.user_counts import UserCounts
from quorate.metadata.users import NOTHING, Account

CONSISTENT_READS: Final = 0
REPLICA_READS: Final = 1
"""After READONLY, reads are local at a replica, and during a cut (`local_reads`)."""
LOCAL_READS: Final = 2
"""After READONLY LOCAL, reads are always local."""
_MEASURED_ARGUMENTS_MAX: Final = 1_024

ScriptWrites = dict[int, tuple[list[bytes], dict[tuple[str, Key], None]]]
"""The command and key of each write in the last run of a script, by the `id` of the script's arguments. Each entry also
holds those, so that their id stays in use."""


class ClientState:
    """A client's user, database and protocol version."""

    def __init__(self, server: RespListener) -> None:
        self.server = server
        self.address = ""
        self.host: SharedAddress | None = None  # Set if the client has connected to a host's shared address.
        self.main_port = 0  # If the client has connected to an admin port, the port that it belongs to.
        self.name = b""
        self.library: dict[bytes, str] = {}  # The fields of CLIENT SETINFO.
        self.certified: CertifiedName | None = None  # Set if certificates name users, and the client has one.
        self.tool: Tool | None = None  # Set if the client is one of Quorate's own programs.
        self.script_writes: ScriptWrites = {}  # Only for the audit log (`audited_writes`).
        self.login: Login | None = None
        self.account = NOTHING  # The current rights of `login`.
        self.failed_logins = 0
        self.command_count = 0
        self.resp3 = False
        self.database = 0  # The number chosen with SELECT.
        self.expects_replica = False  # True if a Sentinel has sent the client here to read (`peers.replica_roles`).
        self.reads = CONSISTENT_READS
        self.has_listed_masters = False
        self.has_read_config = False
        self.has_published = False  # True if a message that this node has sent for the client may be under way.
        self._own_writes: OwnWrites | None = None

    def own_writes(self) -> OwnWrites:
        """Return the record of this client's writes, for WAIT."""
        if self._own_writes is None:
            self._own_writes = self.server.store.durability.new_writes()
        return self._own_writes

    def note_write(self, command: Command, arguments: list[bytes]) -> None:
        """Add a write command that has arrived to `own_writes`."""
        writes = self.own_writes() if self._own_writes is None else self._own_writes
        try:
            if command.on_one_key:
                writes.note_key(self.canonical_name_of(arguments[1]))
            elif command.script is not None or command.name == "kv.transact":
                writes.note_script()
            elif not command.first_key or len(arguments) > _MEASURED_ARGUMENTS_MAX:
                writes.note_any_key()
            else:
                for name in self.key_names(command, arguments):
                    writes.note_key(name)
        except CallerError:
            pass  # The command is refused when it runs.

    def visible_members(self) -> list[int] | None:
        """Return the members whose clients and subscribers this client takes for its server's, or None for all."""
        if self.server.as_redis:
            return None
        return [self.server.store.self_number()] if self.host is None else self.host.workers()

    def clients_max(self) -> int:
        return self.server.limit.connections_max * (1 if self.host is None else len(self.host.workers()))

    def reported_master(self) -> Member | None:
        """Return the node whose replica this node is for this client, or None if its role is master."""
        return self.server.sentinel.other_master(self.database) if self.expects_replica else None

    def lost_master(self) -> Member | None:
        """Return another node if this one is isolated. It then presents itself as a replica that has lost that master,
        which the usual health checks of load balancers reject."""
        store = self.server.store
        if not store.is_isolated():
            return None
        return next((one for one in store.ring().members if one.number != store.self_number()), None)

    def expects_sentinel(self) -> bool:
        """True if INFO must report a Sentinel. StackExchange.Redis sends SENTINEL MASTERS and INFO to every server, but
        CONFIG GET and CLIENT SETNAME only to those that it wants data from."""
        return self.has_listed_masters and not self.has_read_config and not self.name

    def canonical_name_of(self, name: bytes) -> bytes:
        """Return the canonical name of the key that this client calls `name`."""
        return databases.PREFIXES[self.database] + name if self.database else name

    def name_in(self, database: int, name: bytes) -> bytes:
        """Return the canonical name of the key `name` in `database`, which a script may have selected."""
        return databases.PREFIXES[database] + name if database else name

    def key(self, name: bytes) -> Key:
        """Return the bucket and key that this client calls `name`. Raises `CallerError`."""
        return split_name(databases.PREFIXES[self.database] + name if self.database else name)

    def key_names(self, command: Command, arguments: list[bytes], selected: int | None = None) -> list[bytes]:
        """Return the canonical name of each key of a command. Rights, ordering and transactions are based on these.

        `selected` is the database of the script that runs the command, if any.
        """
        given = command.keys(arguments)
        own = self.database if selected is None else selected
        names = [self.name_in(own, name) for name in given] if own else given
        database = None if command.target_database is None else command.target_database(arguments)
        if database is not None and database != own:
            names[-1] = databases.PREFIXES[database] + given[-1]
        return names

    def written_names(self, command: Command, arguments: list[bytes], database: int) -> list[bytes]:
        """Return the canonical names of the keys that a command writes. Raises `CallerError`."""
        if "find_written_keys" in command.traits:
            return [self.name_in(database, name) for name in command.traits["find_written_keys"](arguments)]
        names = self.key_names(command, arguments, database)
        del names[command.sources]
        return names

    def may_be_audited(self, command: Command, arguments: list[bytes]) -> bool:
        """False if a write command certainly needs no line in the audit log. This saves most commands the details."""
        if self.tool is not None or not command.on_one_key or command.target_database is not None:
            return command.names_written_keys
        try:
            return self.server.write_log.is_audited(self.key(arguments[1])[0])
        except CallerError:
            return False

    def note_script_write(self, script: list[bytes], command: str, key: Key) -> None:
        """Record a write of the script with these arguments, if the audit log needs it."""
        if self.tool is not None or self.server.write_log.is_audited(key[0]):
            self.script_writes.setdefault(id(script), (script, {}))[1][command, key] = None

    def shown(self, names: list[bytes], database: int) -> list[bytes]:
        """Convert canonical names to the names that this client uses in `database`."""
        return [name.removeprefix(databases.PREFIXES[database]) for name in names] if database else names

    def sample_command(self, counts: UserCounts, weight: int, arguments: list[bytes]) -> None:
        """Charge the bucket of a command's first key with `weight` such commands, and note the client of its keys."""
        command = self.server.commands.find(arguments[0])
        if command is None or not command.arguments_min <= len(arguments) <= command.arguments_max:
            return
        if "pubsub" in command.flags or "admin" in command.flags:
            return
        prefix = databases.PREFIXES[self.database] if self.database else b""
        try:
            given = command.keys(arguments)
            names = [prefix + name for name in given[:1]]
            bucket, is_write = used_bucket(self.account, command, arguments, self.database, names)
        except CallerError:
            return
        if is_bucket_name(bucket):
            measured = arguments[:_MEASURED_ARGUMENTS_MAX]
            size_bytes = sum([len(one) for one in measured]) * len(arguments) // len(measured)
            counts.add_sample(weight, size_bytes, bucket, is_write)
            sender = Sender(self.name.decode(), self.address, self.account.name)
            self.server.command_log.key_clients.add(self.server.clock.monotonic_ms(), sender, weight, given, prefix)

    def denial(
        self, command: Command, arguments: list[bytes], account: Account | None = None, selected: int | None = None
    ) -> bytes:
        """Return the error reply if `account` (by default the client's) may not run the command, or else b"".

        A denial is written to the audit log.
        """
        account = account or self.account
        database = self.database if selected is None else selected
        is_allowed = account.everything or is_known_allowed(account, command, arguments, database)
        is_suspect = may_use_internal_key(command, arguments)
        if is_allowed and not is_suspect:
            return b""
        try:
            names = self.key_names(command, arguments, database)
            denied = None if is_allowed else check_rights(account, command, arguments, database, names)
            if denied is None and is_suspect:
                check_internal_keys(self.server.store, command, arguments, names)
        except CallerError as error:
            return replies.caller_error(error)
        if denied is None:
            return b""
        self.server.logins.audit.denied(account.name, self.address, denied.action)
        return replies.error("NOPERM", denied.message, denied.code)
