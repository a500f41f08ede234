"""The availability check in a partition: two isolated nodes serve shopping carts, whether or not they are replicas.

The model in `sim/model` is too lenient for this: it allows any refusal, and either of two concurrent TTLs. So these
keys follow a script with exact replies: the two nodes refuse nothing, and no removed item or replaced value returns
afterwards.
"""

from typing import Any, Final, NamedTuple

from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.mixed.redis_port import Words

BUCKET: Final = "carts"
TAG_COUNT: Final = 4
SESSION_TTL_MS: Final = 500

Steps = list[tuple[Words, Any]]
"""A list of commands, each with its expected reply."""

_CART_COMMANDS: Final = (
    (("HSET", "{}", "1"), "HDEL", "HEXISTS"),
    (("HINCRBY", "{}", "1"), "HDEL", "HEXISTS"),
    (("SADD", "{}"), "SREM", "SISMEMBER"),
)
_OLD_SESSION_COMMANDS: Final = (
    (("SET", "old"), "OK"),
    (("APPEND", "old"), 3),
    (("KV.PUT", "old", "CTX", ""), "OK"),
    (("INCRBY", "7"), 7),
)


class CartScript(NamedTuple):
    """The commands to send before, during and after a partition, with their expected replies."""

    before: Steps
    on_the_small_side: Steps
    afterwards: Steps


def draw_cart_script(rng: SeededRng, name: str) -> CartScript:
    cart, session = f"{BUCKET}:{name}cart", f"{BUCKET}:{name}session"
    (add, *arguments), remove, has = rng.choice(_CART_COMMANDS)
    (old_session, *old_arguments), reply = rng.choice(_OLD_SESSION_COMMANDS)
    is_new = rng.chance(0.3)

    def adding(item: str) -> tuple[Words, Any]:
        return (add, cart, *[one.format(item) for one in arguments]), 1

    before: Steps = [] if is_new else [adding("milk"), ((old_session, session, *old_arguments), reply)]
    changes: Steps = [((remove, cart, "eggs"), 1), (("EXPIRE", cart, "3600"), 1), adding("tea")]
    during: Steps = [adding("eggs"), adding("jam"), *rng.sample(changes, len(changes))]
    during.append((("SET", session, "new", "PX", str(SESSION_TTL_MS)), "OK"))
    items = {"milk": int(not is_new), "eggs": 0, "jam": 1, "tea": 1}
    after: Steps = [((has, cart, item), count) for item, count in items.items()]
    return CartScript(before, during, [*after, (("PERSIST", cart), 1), (("EXISTS", session), 0)])
