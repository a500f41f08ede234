"""The model accepts the histories that the manual allows, and rejects those that it does not.

A history is a list of lines, `when: command → reply`. `when` is `ROUND BEGAN-ENDED [REGION]` in milliseconds, and the
reply `?` is an unknown outcome. In a bucket such as `none to siblings`, the region `changing` marks the change.
"""

import ast
from functools import partial
from itertools import permutations

import pytest

from quorate_testing.sim.model import facts, search
from quorate_testing.sim.model.facts import Moment
from quorate_testing.sim.model.search import KEEP_LATEST, NO_TOTALS, Operation, explain


def _parse_command(text: str) -> tuple[str, ...]:
    """Parse a command. Its key is `key`, unless the text begins with `twin`."""
    key = "twin" if text.startswith("twin ") else "key"
    name, *more = text.removeprefix("twin ").split()
    return name, key, *more


def is_history_allowed(
    conflicts: str, lines: list[str], ttl_ms: int = 0, overlaps: bool = True, paged: bool = False
) -> bool:
    history: list[Operation] = []
    for line in lines:
        when, rest = line.split(": ", 1)
        sent, reply = rest.split(" → ")
        round, span, *region = when.split()
        kinds, changing = conflicts.split(" to "), region == ["changing"]
        began, ended = map(int, span.split("-"))
        commands = tuple(map(_parse_command, sent.split("; ")))
        operation = Operation(
            commands,
            None if reply == "?" else [NO_TOTALS] if reply == "no totals" else ast.literal_eval(f"[{reply}]"),
            known=reply != "?",
            began_us=began * 1000,
            ended_us=ended * 1000,
            clock=Moment(began, ended),
            round=int(round),
            conflicts=tuple(kinds if changing else kinds[:1]),
            ttls_ms={"key": ttl_ms, "twin": 0},
            region="" if changing else "".join(region),
            overlaps=overlaps or round != "2",
            paged=paged,
            watched="@1" if history and history[-1].commands[0][0] == "WATCH" else "",
            follows=next(one for one in history if "@1" in one.commands[0]) if paged and "CTX" in sent else None,
        )
        history.append(operation)
    verdict = explain(history)
    assert verdict.complete
    return verdict.unexplained is None


# Each entry is (kind of bucket, history, allowed replies to its last line, forbidden replies to its last line).
EXAMPLE_HISTORIES = {
    "a later write wins": (
        "siblings",
        ["1 1-2: SET a → 'OK'", "1 3-4: SET b → 'OK'", "1 5-6: GET"],
        ["'b'"],
        ["'a'", "None"],
    ),
    "concurrent writes are siblings": (
        "siblings",
        ["1 1-2 eu: SET a → 'OK'", "1 3-4 us: SET b → 'OK'", "2 5-6: KV.GET"],
        ["[('a', '', 0), ('b', '', 0)]", "[('b', '', 0)]"],
        ["[]"],
    ),
    "a context replaces only what it covers": (
        "siblings",
        ["1 1-2: KV.GET @1 → []", "1 3-4: SET a → 'OK'", "1 5-6: KV.PUT b CTX @1 → 'OK'", "1 7-8: KV.GET"],
        ["[('a', '', 0), ('b', '', 0)]"],
        ["[('b', '', 0)]"],
    ),
    "a reset removes exactly the increments that it returned": (
        "lww",
        ["1 1-2: INCRBY 5 → 5", "2 3-4 eu: GETSET 100 → '5'", "2 3-4 us: INCRBY 1 → 6", "3 5-6: GET"],
        ["'101'"],
        ["'106'", "'100'", "'6'"],
    ),
    "adding wins over removing": (
        "siblings",
        ["1 1-2: SADD a → 1", "2 3-4 eu: SADD a → 0", "2 3-4 us: SREM a → 1", "2 5-6 us: SADD b → 1", "3 7-8: SCARD"],
        ["2", "1"],
        ["0"],
    ),
    "only the new element survives a concurrent delete": (
        "siblings",
        ["1 1-2: PFADD a → 1", "2 3-4 eu: PFADD b → 1", "2 3-4 us: DEL → 1", "3 7-8: PFCOUNT"],
        ["1"],
        ["2", "3"],
    ),
    "a sketch does not survive an earlier delete": (
        "siblings",
        ["1 1-2: PFADD a → 1", "2 3-4: DEL → 1", "2 5-9: PFADD b → 1", "2 5-9: PFADD c → 1", "3 10-11: PFCOUNT"],
        ["2"],
        ["3"],
    ),
    "a lifetime can end between two writes with the same bounds": (
        "siblings",
        ["1 1-2: SADD a → 1", "1 3-3: PEXPIRE 20 → 1", "2 10-30: SADD b → 1", "2 10-30: SADD c → 1", "3 40-41: KV.GET"],
        ["[(['c'], 'set', 0)]", "[(['b', 'c'], 'set', 0)]"],
        ["[(['a', 'c'], 'set', 0)]"],
    ),
    "a read does not see a write that begins as it ends": (
        "siblings",
        ["1 3-4: SET a → 'OK'", "1 2-3: GET"],
        ["None"],
        ["'a'"],
    ),
    "a put can return after a delete only until it is answered": (
        "siblings",
        ["1 1-5: SET a → 'OK'", "1 2-4: DEL → 1", "1 6-7: GET → 'a'", "1 8-9: DEL → 1", "1 10-11: GET"],
        ["None"],
        ["'a'"],
    ),
    "under last-write-wins, a put with a context can return too": (
        "lww",
        [
            *("1 0-1: KV.GET @1 → []", "1 2-6: KV.PUT a CTX @1 → 'OK'", "1 3-5: DEL → 1"),
            *("1 7-8: GET → 'a'", "1 9-10: DEL → 1", "1 11-12: GET"),
        ],
        ["None"],
        ["'a'"],
    ),
    "a put does not return after an edit": (
        "siblings",
        ["1 1-5: SET a → 'OK'", "1 2-4: APPEND b → 2", "2 8-9: KV.GET"],
        ["[('ab', '', 0)]"],
        ["[('a', '', 0)]", "[('a', '', 0), ('ab', '', 0)]"],
    ),
    "an increment that an expired SET had not seen counts with the next": (
        "lww",
        ["1 1-2 eu: INCRBY 5 → 5", "1 10-11 us: SET 100 PX 9 → 'OK'", "1 50-51 eu: INCRBY 1 → 6", "2 60-61: GET"],
        ["'6'", "'1'"],
        ["'5'", "None"],
    ),
    "an unknown outcome is all or nothing": (
        "none",
        ["1 1-2: INCRBY 1; INCRBY 10 → ?", "1 3-4: GET"],
        ["'11'", "None"],
        ["'1'", "'10'"],
    ),
    "an unknown write cannot undo a later one": (
        "none",
        ["1 1-2: SET a → ?", "1 1003-1004: SET b → 'OK'", "2 1005-1006: GET"],
        ["'b'"],
        ["'a'"],
    ),
    "an unknown write can arrive until its time limit": (
        "none",
        ["1 1-2: INCRBY 1 → ?", "1 3-4: SET 10 → 'OK'", "2 5-6: GET"],
        ["'10'", "'11'"],
        ["'1'", "'12'"],
    ),
    "conflicts=none is linearizable across regions": (
        "none",
        ["1 1-9 eu: SET a NX → 'OK'", "1 2-8 us: SET b NX"],
        ["None"],
        ["'OK'"],
    ),
    "a range shows only decided values": (
        "none",
        ["1 1-2: SET a → 'OK'", "1 3-4: INCRBY 1 → ?", "1 3-4: SET b → ?", "1 7-8: GET → 'a'", "1 5-6: KV.RANGE"],
        ["[('a', '', 0)]"],
        ["[('b', '', 0)]", "[]"],
    ),
    "an expired value does not return": (
        "siblings",
        ["1 1-2: SADD a → 1", "1 3-4: PEXPIRE 10 → 1", "1 30-31: SADD b → 1", "1 32-33: KV.GET"],
        ["[(['b'], 'set', 0)]"],
        ["[(['a', 'b'], 'set', 0)]", "[]"],
    ),
    "no race removes a lifetime": (
        "siblings",
        ["1 1-2: SADD a → 1", "2 3-3 eu: PEXPIRE 100 → 1", "2 5-6 us: SADD b → 1", "3 7-8: PEXPIRETIME"],
        ["103"],
        ["-1"],
    ),
    "a concurrent EXPIRE applies to all of a copied collection, or to none of it": (
        "siblings",
        [
            *("1 1-2: SADD a → 1", "1 1-2: twin SADD b → 1", "2 3-3 eu: twin COPY key REPLACE → 1"),
            *("2 5-5 us: PEXPIRE 100 → 1", "2 6-6 us: SADD c → 1", "3 200-201: KV.GET"),
        ],
        ["[]", "[(['b', 'c'], 'set', 0)]"],
        ["[(['b'], 'set', 0)]", "[(['c'], 'set', 0)]"],
    ),
    "an older context does not revive expired members after a change of conflicts": (
        "none to siblings",
        [
            *("1 1-2: SADD a → 1", "1 3-3: PEXPIRE 20 → 1", "1 4-5: KV.GET @1 → [(['a'], 'set', 23)]"),
            *("1 6-7: SADD b → 1", "1 50-51 changing: KV.DEL CTX @1 → 'OK'", "1 52-53 changing: KV.GET"),
        ],
        ["[]"],
        ["[(['b'], 'set', 0)]"],
    ),
    "an EXPIRE of the next generation need not revive the last one": (
        "siblings",
        [
            *("1 1-2: SADD a → 1", "2 3-3 eu: PEXPIRE 10 → 1", "2 20-21 us: SADD b → 1", "2 22-22 us: SCARD → 2"),
            *("2 30-31 us: SCARD → 1", "2 40-40 us: PEXPIRE 100 → 1", "3 50-51: KV.GET"),
        ],
        ["[(['b'], 'set', 140)]"],
        ["[]", "[(['a'], 'set', 140)]"],
    ),
    "the removal of the last member is a delete under last-write-wins": (
        "lww",
        ["1 1-2: SADD a → 1", "2 3-3 eu: SET v → 'OK'", "2 5-6 us: SREM a → 1", "3 7-8: GET"],
        ["'v'", "None"],
        ["'a'"],
    ),
    "the removal of the last member spares a concurrent sibling": (
        "siblings",
        ["1 1-2: SADD a → 1", "2 3-3 eu: SET v → 'OK'", "2 5-6 us: SREM a → 1", "3 7-8: GET"],
        ["'v'"],
        ["None"],
    ),
    "an APPEND does not undo a concurrent EXPIRE": (
        "lww",
        ["1 1-2: SET a → 'OK'", "2 3-3 eu: PEXPIRE 100 → 1", "2 5-6 us: APPEND b → 2", "3 7-8: KV.GET"],
        ["[('ab', '', 103)]"],
        ["[('ab', '', 0)]", "[('a', '', 103)]"],
    ),
    "KEEPTTL does not undo a concurrent PERSIST": (
        "lww",
        ["1 1-1: SET a PX 50 → 'OK'", "2 3-3 eu: PERSIST → 1", "2 5-6 us: SET b KEEPTTL → 'OK'", "3 70-71: GET"],
        ["'b'"],
        ["None", "'a'"],
    ),
    "a value that was prolonged elsewhere loses nothing": (
        "siblings",
        [
            *("1 1-2: SADD a → 1", "1 3-4: PEXPIRE 20 → 1"),
            *("2 5-6 eu: PERSIST → 1", "2 50-51 us: SADD b → 1", "3 60-61: SCARD"),
        ],
        ["2"],
        ["1"],
    ),
}


@pytest.mark.parametrize("name", EXAMPLE_HISTORIES)
def test_the_model_accepts_allowed_replies_and_rejects_forbidden_ones(name: str) -> None:
    conflicts, (*before, last), right, wrong = EXAMPLE_HISTORIES[name]
    verdicts = {reply: is_history_allowed(conflicts, [*before, f"{last} → {reply}"]) for reply in (*right, *wrong)}
    assert verdicts == {**dict.fromkeys(right, True), **dict.fromkeys(wrong, False)}


@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
def test_the_model_counts_a_bucket_ttl_from_the_last_write_unless_the_key_has_its_own_ttl(conflicts: str) -> None:
    written = ["1 1-1: SET 100 → 'OK'", "1 50-50: INCRBY 1 → 101"]
    assert is_history_allowed(conflicts, [*written, "1 60-60: PEXPIRETIME → 150"], ttl_ms=100)
    assert not is_history_allowed(conflicts, [*written, "1 60-60: PEXPIRETIME → 101"], ttl_ms=100)
    persisted = [written[0], "1 2-3: PERSIST → 1", written[1]]
    assert is_history_allowed(conflicts, [*persisted, "1 900-901: GET → '101'"], ttl_ms=100)
    assert not is_history_allowed(conflicts, [*persisted, "1 900-901: GET → '100'"], ttl_ms=100)


def test_the_model_requires_an_unanswered_rename_to_be_all_or_nothing() -> None:
    moved = ["1 1-2: SET a → 'OK'", "2 3-4: RENAME twin → ?", "3 5-6: twin GET → 'a'"]
    assert is_history_allowed("none", [*moved, "3 7-8: GET → None"])
    assert not is_history_allowed("none", [*moved, "3 7-8: GET → 'a'"])
    assert not is_history_allowed("siblings", [*moved, "3 7-8: GET → None"])


def test_the_model_requires_an_increment_of_one_sibling_to_keep_the_other_siblings() -> None:
    before = ["1 0-1: KV.GET @1 → []", "1 1-2: SET 1 → 'OK'", "1 3-4: KV.PUT 5 CTX @1 → 'OK'", "2 5-6: INCRBY 1 → 6"]
    assert is_history_allowed("siblings", [*before, "3 7-8: KV.GET → [('1', '', 0), ('6', 'application/json', 0)]"])
    assert not is_history_allowed("siblings", [*before, "3 7-8: KV.GET → [('6', 'application/json', 0)]"])


def test_the_model_requires_a_getdel_with_a_null_reply_to_remove_nothing() -> None:
    before = ["1 1-1: SET a PX 100 → 'OK'", "2 50-51 eu: PERSIST → 1", "2 150-151 us: GETDEL → None"]
    assert is_history_allowed("siblings", [*before, "3 200-201: GET → 'a'"])
    assert not is_history_allowed("siblings", [*before, "3 200-201: GET → None"])


def test_the_model_requires_a_delete_to_take_effect_even_if_only_fallbacks_acknowledged_it() -> None:
    deleted = ["1 1-2: SET a → 'OK'", "2 3-4: KV.DEL → 'OK'"]
    assert is_history_allowed("siblings", [*deleted, "3 5-6: GET → None"], overlaps=False)
    assert not is_history_allowed("siblings", [*deleted, "3 5-6: GET → 'a'"], overlaps=False)


def test_the_model_lets_fallbacks_remove_only_the_members_that_they_hold() -> None:
    old, added = "1 1-2: HSET a 1 → 1", "2 3-4: HSET a 2 → 1"
    assert is_history_allowed("siblings", [old, added, "2 5-6: HDEL a → 1", "3 7-8: HGET a → '1'"], overlaps=False)
    assert not is_history_allowed("siblings", [old, "2 5-6: HDEL a → 0"], overlaps=False)
    assert not is_history_allowed("siblings", [old, "2 5-6: HDEL a → 1", "3 7-8: HGET a → '1'"], overlaps=False)


def test_the_model_lets_a_read_show_old_and_new_values_only_during_a_put() -> None:
    both = "KV.GET → [('a', '', 0), ('b', '', 0)]"
    puts = ["1 1-2: SET a → 'OK'", "1 3-8: SET b → 'OK'"]
    assert is_history_allowed("siblings", [*puts, f"1 4-5: {both}"])
    assert not is_history_allowed("siblings", [*puts, f"1 9-10: {both}"])
    assert not is_history_allowed("siblings", [puts[0], "2 3-8: SET b → 'OK'", f"2 4-5: {both}"]), (
        "all replicas held the first"
    )


@pytest.mark.parametrize(
    ("conflicts", "write", "rows"),
    [
        ("siblings", "KV.PUT b", "[('a', '', 0), ('b', '', 0)]"),
        ("siblings", "KV.DEL", "[('a', '', 0)]"),
        ("lww", "KV.PUT b", "[('a', '', 0)]"),
        ("lww", "KV.DEL", "[('a', '', 0)]"),
    ],
)
def test_the_model_forbids_a_value_to_survive_a_write_whose_context_covers_it(
    conflicts: str, write: str, rows: str
) -> None:
    rest = ["1 2-3: KV.GET @1 → [('a', '', 0)]", f"1 5-8: {write} CTX @1 → 'OK'", f"2 20-21: KV.GET → {rows}"]
    assert not is_history_allowed(conflicts, ["1 1-6: SET a → 'OK'", *rest])
    assert not is_history_allowed("none", ["1 1-6: SET a → 'OK'", *rest])


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("put", ["SET a → 'OK'", "twin COPY key REPLACE → 1"])
@pytest.mark.parametrize(
    "write", ["DEL → 1", "PEXPIREAT 1 → 1", "PEXPIRE 900 → 1", "GETEX PX 900 → 'a'", "APPEND b → 2"]
)
def test_the_model_lets_only_a_put_in_flight_undo_a_delete_or_ttl_change(conflicts: str, put: str, write: str) -> None:
    def undone(put_ended: int) -> list[str]:
        raced = [f"2 3-{put_ended}: {put}", f"2 5-8: {write}"]
        return ["1 1-2: twin SET a → 'OK'", *raced, "3 20-21: KV.GET → [('a', '', 0)]"]

    assert is_history_allowed(conflicts, undone(put_ended=6)) == ("APPEND" not in write)
    assert not is_history_allowed(conflicts, undone(put_ended=4))
    assert not is_history_allowed("none", undone(put_ended=6))


def test_the_model_forbids_a_copied_collection_to_return_after_a_delete() -> None:
    raced = ["1 1-2: twin SADD a → 1", "2 3-6: twin COPY key REPLACE → 1", "2 5-8: DEL → 1"]
    assert is_history_allowed("siblings", [*raced, "3 20-21: SCARD → 0"])
    assert not is_history_allowed("siblings", [*raced, "3 20-21: SCARD → 1"])


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("write", ["GETDEL → '100'", "GETSET 7 → '100'"])
def test_the_model_forbids_a_racing_put_to_bring_back_a_popped_value(conflicts: str, write: str) -> None:
    raced = ["1 1-8: SET 100 → 'OK'", f"1 6-7: {write}"]
    assert is_history_allowed(conflicts, raced)
    assert not is_history_allowed(conflicts, [*raced, "2 20-21: GET → '100'"])


@pytest.mark.parametrize("take", ["GETDEL", "GETSET b"])
def test_the_model_lets_a_put_in_flight_undo_a_ttl_change_but_not_a_getdel_or_getset(take: str) -> None:
    raced = ["1 1-9: SET a → 'OK'", "1 2-3: PEXPIRE 900 → 1", "1 4-5: PEXPIRETIME → 902"]
    assert is_history_allowed("siblings", [*raced, "2 20-21: PEXPIRETIME → -1"])
    assert not is_history_allowed("siblings", [*raced, f"1 6-7: {take} → 'a'", "2 20-21: GET → 'a'"])


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_the_model_lets_getdel_return_a_value_in_only_one_region(conflicts: str) -> None:
    taken = ["1 1-2 eu: SET a → 'OK'", "2 3-4 eu: GETDEL → 'a'"]
    assert is_history_allowed(conflicts, [*taken, "2 3-4 us: GETDEL → None"])
    assert is_history_allowed(conflicts, [*taken, "2 3-4 us: GETSET b → 'a'"])
    assert not is_history_allowed(conflicts, [*taken, "2 3-4 us: GETDEL → 'a'"])


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("take", ["GETSET 0", "GETDEL"])
def test_the_model_lets_getset_or_getdel_return_an_increment_in_only_one_region(conflicts: str, take: str) -> None:
    drained = ["1 1-2 eu: INCRBY 50 → 50", "2 3-4 eu: GETSET 0 → '50'"]
    assert is_history_allowed(conflicts, [*drained, f"2 3-4 us: {take} → '0'"])
    assert not is_history_allowed(conflicts, [*drained, f"2 3-4 us: {take} → '50'"])


@pytest.mark.parametrize("delete", ["DEL → 1", "PEXPIREAT 1 → 1"])
def test_the_model_allows_a_partly_applied_delete_only_until_it_is_answered(delete: str) -> None:
    puts = ["1 1-2: KV.GET @1 → []", "1 3-4: KV.PUT a CTX @1 → 'OK'", "1 5-6: KV.PUT b CTX @1 → 'OK'"]
    one = "KV.GET → [('b', '', 0)]"
    assert is_history_allowed("siblings", [*puts, f"1 7-20: {delete}", f"1 8-9: {one}"])
    assert not is_history_allowed("siblings", [*puts, f"1 7-20: {delete}", f"1 21-22: {one}"])
    assert not is_history_allowed("siblings", [*puts, f"2 7-20: {delete}", f"2 8-9: {one}"]), "all replicas held both"


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("delete", ["KV.DEL CTX @1 → 'OK'", "DEL → 1"])
@pytest.mark.parametrize(
    ("old", "new", "rows"),
    [
        ("INCRBY 5 → 5", "INCRBY 2 → 2", "[('{}', 'application/json', {})]"),
        ("HINCRBY a 5 → 5", "HINCRBY a 2 → 2", "[({{'a': '{}'}}, 'hash', {})]"),
        ("HSET a 5 → 1", "HSET a 2 → 1", "[({{'a': '{}'}}, 'hash', {})]"),
    ],
)
def test_the_model_allows_an_old_ttl_only_while_a_key_is_being_recreated(
    conflicts: str, delete: str, old: str, new: str, rows: str
) -> None:
    def shows(end: int, read: str = "14-15", value: int = 2) -> bool:
        before = [f"1 1-2: {old}", "1 3-3: PEXPIRE 900 → 1", f"2 8-9: KV.GET @1 → {rows.format(5, 903)}"]
        raced = [f"2 11-20: {new}", f"2 10-12: {delete}", f"2 {read}: KV.GET → {rows.format(value, end)}"]
        return is_history_allowed(conflicts, [*before, *raced, f"3 30-31: KV.GET → {rows.format(2, 0)}"])

    assert shows(903)
    assert not shows(903, read="21-22"), "the addition was answered"
    assert not shows(500), "the key never had this lifetime"
    assert not shows(903, value=7), "the deleted increment does not return"


def test_the_model_allows_refusing_a_write_only_if_its_context_may_lack_counter_totals() -> None:
    read = ["1 1-2 eu: HINCRBY a 5 → 5", "1 3-4 eu: KV.GET @1 → [({'a': '5'}, 'hash', 0)]"]
    here, elsewhere = (f"1 7-8 {region}: KV.DEL CTX @1 → no totals" for region in ("eu", "us"))
    grown = [*read, "1 5-6 eu: HINCRBY a 1 → 6", here]
    assert is_history_allowed("siblings", [*grown, "2 9-10: HGET a → '6'"], paged=True)
    assert not is_history_allowed("siblings", [*grown, "2 9-10: HGET a → '1'"], paged=True)
    assert not is_history_allowed("siblings", grown), "the context of a small hash has all totals"
    assert is_history_allowed("siblings", [*read, elsewhere], paged=True)
    assert not is_history_allowed("siblings", [*read, here], paged=True)
    assert not is_history_allowed("siblings", [*read, "1 5-6 eu: HSET b 1 → 1", here], paged=True)
    assert not is_history_allowed("siblings", ["1 1-2 eu: HSET a 5 → 1", read[1], elsewhere], paged=True)


@pytest.mark.extended
def test_the_model_finds_the_order_of_appends_with_unknown_outcomes() -> None:
    appends = ["1 1-2: SET a → 'OK'", "2 3-4: APPEND b → 2", *(f"2 3-5: APPEND {more} → ?" for more in "cde")]
    for order in permutations("cde"):
        assert is_history_allowed("lww", [*appends, f"3 20-21: GET → 'ab{''.join(order)}'"])


def test_the_model_applies_an_increment_after_a_watch_exactly_once() -> None:
    before = ["1 1-2: SET 5 → 'OK'", "2 3-4: WATCH @1 → 'OK'"]
    assert is_history_allowed("siblings", [*before, "2 5-6: INCRBY 1 → 6"], overlaps=False)
    assert not is_history_allowed("siblings", [*before, "2 5-6: INCRBY 1 → 7"], overlaps=False)


def test_the_model_forbids_fallbacks_to_report_a_written_key_as_missing() -> None:
    assert not is_history_allowed("siblings", ["1 1-2: SET a → 'OK'", "2 3-4: GET → None"], overlaps=False)


def test_the_model_requires_a_bucket_conversion_to_keep_one_of_the_siblings() -> None:
    before = [
        "1 1-2: KV.GET @1 → []",
        "1 3-4: SET a → 'OK'",
        "1 5-6: KV.PUT b CTX @1 → 'OK'",
        f"2 7-7: {KEEP_LATEST} → ",
    ]
    assert is_history_allowed("siblings", [*before, "3 8-9: KV.GET → [('b', '', 0)]"])
    assert not is_history_allowed("siblings", [*before, "3 8-9: KV.GET → []"])


def test_the_model_lets_getex_set_the_ttl_only_on_the_value_that_it_returns() -> None:
    def ends(put: str, reply: str) -> list[int]:
        raced = ["1 1-2: INCRBY 5 → 5", f"2 3-8: GETEX PX 1000 → '{reply}'", f"2 4-5: {put} → 'OK'"]
        return [end for end in (-1, 1005) if is_history_allowed("lww", [*raced, f"3 20-21: PEXPIRETIME → {end}"])]

    assert ends("SET 7", "5") == [-1]
    assert 1005 in ends("SET 7", "7")
    assert 1005 in ends("SET 7 KEEPTTL", "5")


def test_the_model_lets_a_ttl_set_after_a_delete_win_over_an_earlier_persist() -> None:
    raced = [
        *("1 1-2 eu: SET a → 'OK'", "2 3-4 eu: PERSIST → 0", "2 5-6 eu: DEL → 1", "2 7-8 us: APPEND b → 2"),
        "2 9-10 eu: PEXPIREAT 1000 → 1",
    ]
    assert [end for end in (-1, 1000) if is_history_allowed("siblings", [*raced, f"3 20-21: PEXPIRETIME → {end}"])] == [
        1000
    ]


@pytest.mark.parametrize(("count", "is_allowed"), [(1, True), (3, False)])
def test_the_checker_falls_back_to_a_smaller_search_if_the_full_search_gives_up(count, is_allowed, monkeypatch) -> None:
    def operation(began: int, reply: int, *command: str) -> Operation:
        times = {"began_us": 1000 * began, "ended_us": 1000 * began + 500, "clock": Moment(began, began + 1)}
        return Operation((command,), [reply], round=1, conflicts=("none", "siblings"), ttls_ms={"key": 0}, **times)

    genuine = search._Search.verdict

    def verdict(self: search._Search) -> search.Verdict:
        return genuine(self) if self._history[0].uses_consensus else search.Verdict(False, self._history[0])

    monkeypatch.setattr(search._Search, "verdict", verdict)
    history = [operation(1, 1, "SADD", "key", "a"), operation(2, count, "SCARD", "key")]
    assert (explain(history).unexplained is None) == is_allowed


@pytest.mark.parametrize(("written_ms", "now_ms", "stays"), [(5, 20, False), (5, 11, True), (10, 20, True)])
def test_the_model_forgets_a_key_only_if_all_of_it_has_surely_expired(written_ms, now_ms, stays) -> None:
    lifetime = facts.Expiry(facts.LONG_AGO, facts.Moment(10, 12), True, facts.FROM_COMMAND, 0)
    permanent = facts.Fact(2, "twin", facts.STRING, "", "text", "", facts.LONG_AGO)
    expiring = {
        facts.Fact(0, "key", facts.LIFETIME, "", lifetime, "", facts.LONG_AGO),
        facts.Fact(1, "key", facts.STRING, "", 1, "", facts.Moment(written_ms, written_ms)),
    }
    left = facts.without_expired_keys(frozenset({permanent, *expiring}), facts.Moment(now_ms, now_ms))
    assert left == {permanent, *(expiring if stays else ())}


@pytest.mark.parametrize(
    ("options", "expiry_ms", "may_remain"), [(["IF-LISTED"], 100, True), (["IF-LISTED"], 200, False), ([], 100, False)]
)
def test_the_model_lets_a_flush_skip_only_keys_that_have_expired_on_some_clock(options, expiry_ms, may_remain):
    operation, skewed = partial(Operation, ttls_ms={"key": 0}), Moment(80, 120)
    history = [
        operation((("INCRBY", "key", "1"),), [1], round=1, clock=Moment(1, 2)),
        operation((("PEXPIREAT", "key", str(expiry_ms)),), [1], round=2, clock=Moment(3, 4)),
        operation((("DEL", "key", *options),), any_reply=True, round=3, clock=skewed),
        operation((("GET", "key"),), ["1"], round=4, clock=skewed),
    ]
    assert explain(history).unexplained is (None if may_remain else history[-1])
