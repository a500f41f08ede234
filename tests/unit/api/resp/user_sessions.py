"""Sessions of example users, and the commands that their rights cover."""

from quorate.api.resp.commands import ALL_COMMANDS
from quorate.data.rights import Need
from tests.support.protocols.command_examples import example_lines
from tests.support.protocols.resp_session import Session
from tests.support.protocols.user_examples import PASSWORD, SHOP_USER, user

OPERATOR_COMMANDS = {
    ("BGSAVE",),
    ("SAVE",),
    ("CLIENT", "KILL", "ID", "9"),
    ("CLIENT", "LIST"),
    ("CONFIG", "RESETSTAT"),
    ("CONFIG", "GET", "*"),
    ("CONFIG", "SET", "log_level", "debug"),
    ("KV.ABORT",),
    ("KV.BACKUP", "STATUS"),
    ("KV.BACKUP", "START", "/tmp/x", "20261223T161500Z"),
    ("KV.BUCKET", "carts", "n=1"),
    ("KV.BUCKETS", "OWN"),
    ("KV.COMMIT", "leave1", '{"kind": "leave", "node": "n1"}'),
    ("KV.COMPACT", "START"),
    ("KV.COMPACT", "STATUS"),
    ("KV.DEFAULTS", "n=1"),
    ("KV.FORCE", '["n1"]'),
    ("KV.INDEX", "DROP", "carts", "price"),
    ("KV.MEMBERS",),
    ("KV.PLAN", '{"kind": "leave", "node": "n1"}'),
    ("KV.RELAY", "n2", "KV.REPAIR", "START"),
    ("KV.RELAY", "n2", "KV.REPAIR", "STATUS"),
    ("KV.REPAIR", "START"),
    ("KV.REPAIR", "STATUS"),
    ("KV.RESTORE", "BEGIN", "1"),
    ("KV.RESTORE", "STAGED", "1", "carts:a", "x"),
    ("KV.RESTORE", "FINISH", "1"),
    ("KV.RESTORE", "ABORT", "1"),
    ("KV.DROP", "carts"),
    ("KV.ECHOED",),
    ("KV.FEED", "ON", "carts"),
    ("KV.INDEX", "CREATE", "carts", "n", "n"),
    ("KV.SWAP", "ROLLBACK", "carts"),
    ("KV.AUTOREPLACE", "SET", "60"),
    ("KV.AUTOREPLACE", "SHOW"),
    ("KV.LEVEL", "RAISE"),
    ("KV.LEVEL", "SHOW"),
    ("KV.SECRET", "BEGIN"),
    ("KV.SECRET", "STATUS"),
    ("KV.STALENESS",),
    ("KV.STATUS",),
    ("KV.TOP",),
    ("SLOWLOG", "GET"),
    ("KV.TRANSFERS",),
    ("KV.USER", "DELETE", "shop"),
    ("KV.USERS",),
    ("KV.UNDO", "carts"),
}
"""Commands that an application user may not run: these, and the example of each other command for admins."""
OPERATOR_COMMANDS |= {
    tuple(line.split())
    for line in example_lines(lambda one: one.traits.get("need") in (Need.ADMIN, Need.ACTION))
    if line.split()[0] not in {words[0] for words in OPERATOR_COMMANDS}
}


def session_of(name: str = "shop") -> Session:
    """A session that `name` has logged in to."""
    session = Session(password="sesame")
    session.store.data.users = {"shop": SHOP_USER, "anna": user(admin=True)}
    session.server.logins.renew(session.store.data.users)
    assert session.call("AUTH", name, PASSWORD) == b"OK"
    return session


def key_commands(bucket: str) -> list[tuple[str, ...]]:
    """Each command on keys, with the fewest arguments that it takes."""
    found = []
    for entry in dict.fromkeys(ALL_COMMANDS.values()):
        key = f"{bucket}:key"
        example = entry.traits.get("example", "").split()
        if sum(word[0] == "$" for word in example) == 1 and example[0][0] != "$" and not entry.count_at:
            found.append((entry.name, *[key if word[0] == "$" else word for word in example]))  # After a keyword.
        elif entry.count_at:
            destination = ["carts:ok"] * (entry.count_at - 1)
            found.append((entry.name, *destination, "2", "carts:ok", key))
            rest = ["10"] * (entry.arguments_min - entry.count_at - 2)
            found.append((entry.name, *destination, f"{1:019}", key, *rest))
        elif entry.first_key:
            found.append((entry.name, key, *["10"] * (entry.arguments_min - 2)))
            if entry.last_key != 1:  # Also try the forbidden key as the second key.
                keys = (*["carts:ok", "v"][: entry.key_step], *[key, "v"][: entry.key_step])
                rest = max(entry.arguments_min - 1 - len(keys), -1 - entry.last_key)
                found.append((entry.name, *keys, *["10"] * rest))
    return found
