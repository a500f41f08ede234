"""Scripts that fill Lua's memory and stack, and call its libraries with extreme arguments.

Most run in Lua states with little memory, so that allocations fail in many places. A crash in Lua ends the process.
"""

from typing import Final

from quorate.api.resp import replies
from quorate.api.resp.scripting.sandbox import Invocation, LuaSandbox
from quorate.api.resp.scripting.script_thread import Outcome
from quorate.base import limits, steps
from quorate.base.errors import CallerError
from quorate.base.limits import KIB
from quorate_testing.fuzz.caps import Caps
from quorate_testing.fuzz.findings import Findings
from quorate_testing.sim.base.loop import Process, VirtualLoop
from quorate_testing.sim.base.random_streams import Streams

ITERATION_MS_MAX: Final = 4 * limits.SCRIPT_LOAD_MS_MAX
MEMORY_GROWTH_MIB_MAX: Final = 256
SANDBOX_MEMORY_SIZES_KIB: Final = (200, 250, 300, 400, 600, 1_000, 4_000, 2 * limits.SCRIPT_MEMORY_BYTES_MAX // KIB)
VALUES: Final = [
    "nil",
    "true",
    "0",
    "1",
    "-1",
    "0.5",
    "7999",
    "2^24",
    "2^31-1",
    "-2^31",
    "2^31",
    "2^32+1",
    "2^53",
    "-2^63",
    "1/0",
    "-1/0",
    "0/0",
    "''",
    "'x'",
    "'2147483647'",
    "'%s%q%99d'",
    "'(a*)(.-)%1'",
    "'%b()'",
    "'>i32c0s'",
    "'[[[['",
    "ARGV",
    "ARGV[1]",
    "held",
    "gaps",
    "loop",
    "f",
    "cjson.null",
    "{}",
    "{1,2,3}",
    "{err='x'}",
    "{map=loop}",
]
LUA_FUNCTIONS: Final = [
    "unpack",
    "select",
    "next",
    "error",
    "assert",
    "tostring",
    "tonumber",
    "pcall",
    "xpcall",
    "setmetatable",
    "rawset",
    "f",
    "string.byte",
    "string.char",
    "string.find",
    "string.format",
    "string.gsub",
    "string.match",
    "string.rep",
    "string.sub",
    "string.upper",
    "table.concat",
    "table.insert",
    "table.remove",
    "table.sort",
    "table.maxn",
    "math.random",
    "math.ldexp",
    "bit.tohex",
    "bit.rol",
    "bit.band",
    "cjson.encode",
    "cjson.decode",
    "cmsgpack.pack",
    "cmsgpack.unpack",
    "cmsgpack.unpack_limit",
    "struct.pack",
    "struct.unpack",
    "redis.call",
    "redis.pcall",
    "redis.sha1hex",
    "redis.setresp",
    "redis.error_reply",
]
SCRIPT_PRELUDE: Final = (
    "local held, gaps, loop = {}, {}, {} loop[1] = loop for n = 30, 0, -1 do gaps[2^n] = n end "
    "local function f(a, b, c, ...) return loop, ... end "
)
STATEMENT_TEMPLATES: Final = (
    "{call}",
    "held[#held + 1] = {{pcall({function}, {value}, {value}, {value})}}",
    "pcall(function() while true do held[#held + 1] = ('x'):rep({size}) .. #held end end) {call}",
    "pcall(function() while true do held = {{held}} end end) {call}",
    "do local function deep(n) if n > 0 then deep(n - 1) end f() {call} end pcall(deep, {size}) end",
    "do local function deep() pcall(deep) {call} end deep() end",
    "do local function deep(...) deep(1, ...) end xpcall(deep, deep) {call} end",
    "held[1] = redis.call('GET', {size})",
    "redis.pcall('ECHO', unpack(ARGV))",
    "setmetatable(held, {{__index = function(t, k) {call} return t[k] end}}) held[2] = held.x",
    "table.sort({{3, 2, 1}}, function() {call} return true end)",
)


class _FakeCommands:
    """A fake command handler, whose reply has as many bytes as the command's last argument specifies."""

    def reply_to(self, arguments: list[bytes], resp3: bool) -> bytes:
        last = arguments[-1]
        size = int(last) % limits.SCRIPT_DATA_BYTES_MAX if last.isdigit() and len(last) < 10 else 1
        return replies.bulks([b"%d" % one for one in range(size % 1_000)]) if size % 2 else replies.bulk(bytes(size))

    def is_short(self, arguments: list[bytes]) -> bool:
        return len(arguments) % 2 == 0

    async def wait_for_reply(self, arguments: list[bytes], resp3: bool) -> bytes:
        return self.reply_to(arguments, resp3)

    async def pause(self, delay_ms: float = 0) -> None:
        pass

    def key_count(self) -> int:
        return 0

    def data_bytes_max(self) -> int:
        return 0

    def limit_by(self, is_late: object) -> None:
        pass


class LuaFuzzer:
    """Generates and runs the scripts of one seed."""

    def __init__(self, seed: int, faults: Findings) -> None:
        self._findings = faults
        self._rng = Streams(seed).stream("lua")
        self._caps = Caps(faults, Process(VirtualLoop()), ITERATION_MS_MAX, MEMORY_GROWTH_MIB_MAX)
        self._sandbox = LuaSandbox()
        self._compiled_scripts: list[object] = []
        """Keeps compiled scripts alive in Lua's memory, as a node's script cache does."""
        self.sent = self.refused = 0

    def run(self, messages: int) -> None:
        """Compile and run `messages` scripts."""
        for _ in range(messages):
            body, arguments = self._random_script().encode(), self._random_arguments()
            self._findings.context = f"{body[len(SCRIPT_PRELUDE) :][:400]!r} with {len(arguments)} arguments"
            self.sent += 1
            self._caps.begin()
            try:
                self.refused += not self._compile_and_run(body, Invocation([], arguments, self._rng.chance(0.5), 0))[0]
            except CallerError:
                self.refused += 1
            except Exception as error:
                self._findings.record_exception(error)
            self._caps.end_iteration()

    def _compile_and_run(self, body: bytes, invocation: Invocation) -> Outcome:
        if self._sandbox.spent or self._rng.chance(0.05):
            self._sandbox, self._compiled_scripts = (
                LuaSandbox(KIB * self._rng.choice(SANDBOX_MEMORY_SIZES_KIB) + self._rng.below(64 * KIB)),
                [],
            )
        function, commands = self._sandbox.compile(body), _FakeCommands()
        self._compiled_scripts.append(function)
        if self._rng.chance(0.2):
            return steps.run_synchronously(self._sandbox.run_in_steps(function, invocation, commands))
        return self._sandbox.run(function, invocation, commands.reply_to)

    def _random_size(self, bits: int) -> int:
        """Return a random size, usually a small one."""
        return int(2 ** (bits * self._rng.uniform(0, 1) ** 2))

    def _random_script(self) -> str:
        rng = self._rng
        statements = [self._random_statement() for _ in range(1 + rng.below(3))]
        if rng.chance(0.1):
            part = rng.choice(("function() end, ", "'a string of forty bytes, like the ones %d', ", "%d.5, ", "{{}}, "))
            statements.append(
                "held = {" + "".join([part.replace("%d", str(n)) for n in range(self._random_size(16))]) + "}"
            )
        if rng.chance(0.05):
            names = "".join([f"p{number}, " for number in range(self._random_size(7))])
            calls = "local function deep(n) if n > 0 then g() deep(n - 1) end end deep(500)"
            statements.insert(0, f"local function g({names}...) return (...) end {calls}")
        return f"{SCRIPT_PRELUDE}{'; '.join(statements)} return {rng.choice(VALUES)}"

    def _random_statement(self) -> str:
        text = self._rng.choice(STATEMENT_TEMPLATES).replace("{call}", "pcall({function}, {value}, {value}, {value})")
        for mark, choices in (("{function}", LUA_FUNCTIONS), ("{value}", VALUES)):
            while mark in text:
                text = text.replace(mark, self._rng.choice(choices).replace("{", "{{").replace("}", "}}"), 1)
        return text.format(size=self._random_size(21))

    def _random_arguments(self) -> list[bytes]:
        count = self._random_size(14)
        size = min(self._random_size(22), limits.SCRIPT_DATA_BYTES_MAX // count)
        return [b"%d" % number + b"a" * size for number in range(count)]
