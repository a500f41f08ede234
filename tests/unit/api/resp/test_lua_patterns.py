"""The pattern matcher in Lua gives the same results as Lua's own, which is written in C."""

import re
from pathlib import Path
from random import Random

import pytest
from lupa import lua51

from quorate.api.resp import scripting

PATTERN_ITEMS = [*b"a b ( ) . ] $ ^ %a %s %d %W %% %( [ab] [^a] []a] [a-c%]] [%d ] \xff".split(b" "), b" "]
COMPLETE_PATTERNS = [
    b"%b()",
    b"%baa",
    b"%f[%w]",
    b"%f[%W]",
    b"()",
    b"(a*)%1",
    b"(.)",
    b"(%w+)",
    b"((.-)b)",
    b"%z",
    b"\0",
]
PATTERN_CALLS_SCRIPT = b"""
local function all(...)
  local found = {}
  for one, two in string.gmatch(...) do found[#found + 1] = one .. ',' .. tostring(two) end
  return table.concat(found, ';')
end
local function shown(...)
  local values = {...}
  for place = 1, select('#', ...) do values[place] = type(values[place]) .. tostring(values[place]) end
  return table.concat(values, ' ')
end
return function(text, pattern, number)
  return shown(text:find(pattern)), shown(text:find(pattern, number)), shown(text:find(pattern, number, true)),
    shown(text:match(pattern, number)), all(text, pattern), shown(text:gsub(pattern, '<%0|%1%%>')),
    shown(text:gsub(pattern, 7, number)), shown(text:gsub(pattern, {a = 1, b = false, [2] = 'two'})),
    shown(text:gsub(pattern, function(one, two) return one ~= 'a' and shown(one, two) end))
end
"""


def make_pattern_runner(limit: bytes | None):
    """Run `PATTERN_CALLS_SCRIPT` in a new Lua runtime. With `limit`, a match that may need more steps uses our matcher
    in Lua."""
    runtime = lua51.LuaRuntime(encoding=None)
    if limit is not None:
        source = Path(scripting.__file__).with_name("patterns.lua").read_bytes()
        source, count = re.subn(rb"(COMPARED_BYTES_MAX =) .*", rb"\1 %b, %b, %b" % (limit, limit, limit), source)
        assert count == 1
        runtime.execute(b"assert(loadstring(...))(function() end)", source)
    return runtime.execute(PATTERN_CALLS_SCRIPT)


@pytest.mark.parametrize("limit", [b"0", b"12"])
def test_random_patterns_match_as_in_the_c_implementation(limit):
    random, in_c, in_lua, compared = Random(1), make_pattern_runner(None), make_pattern_runner(limit), 0
    for _ in range(400):
        items = [random.choice(PATTERN_ITEMS) + random.choice((b"", b"", b"*", b"+", b"-", b"?")) for _ in range(3)]
        items = random.sample([*items, *random.sample(COMPLETE_PATTERNS, 2)], random.randrange(4))
        pattern = random.choice((b"", b"", b"^")) + b"".join(items) + random.choice((b"", b"", b"$"))
        given = bytes(random.choices(b"aaabb (())1]^$%\xff\0", k=random.randrange(12))), pattern, random.randint(-4, 4)
        try:
            found = in_lua(*given)
        except lua51.LuaError:
            continue  # C reports a malformed pattern only if a match gets that far.
        assert found == in_c(*given), given
        compared += 1
    assert compared > 250


@pytest.mark.parametrize("pattern", [b"%", b"[a", b"[]", b"(a", b"a)", b"%b(", b"%fa", b"%1", b"(a%1)", b"()" * 33])
def test_a_malformed_pattern_gives_the_same_error_as_the_c_implementation(pattern):
    errors = []
    for limit in (None, b"0"):
        with pytest.raises(lua51.LuaError) as raised:
            make_pattern_runner(limit)(b"aa", pattern, 1)
        errors.append(str(raised.value).splitlines()[0].rpartition(": ")[2])
    assert errors[0] == errors[1]
