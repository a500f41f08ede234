-- Sets up a Lua state for scripts: the functions that they may call, as in Redis, and their limits.
--
-- Scripts cannot access the operating system or any Python object. Only strings, numbers and booleans pass
-- between Lua and Python.

local from_python, files, TOO_LONG, STEP_SECONDS, HELD_KIB_MAX, COMMANDS_MAX, SENT_BYTES_MAX,
  ROOMY_KIB, SHORT_BYTES = ...
local error, pcall, xpcall, type, tostring, tonumber, select = error, pcall, xpcall, type, tostring, tonumber, select
local unpack, setmetatable, rawset, rawget, setfenv, load = unpack, setmetatable, rawset, rawget, setfenv, load
local sethook, getinfo, clock, garbage = debug.sethook, debug.getinfo, from_python.clock, collectgarbage
local find, gmatch, gsub, sub, upper, format = string.find, string.gmatch, string.gsub, string.sub, string.upper, string.format
local concat, maxn = table.concat, table.maxn

-- Instructions between two checks of the time. With much data, one instruction can copy or compare megabytes.
local INSTRUCTIONS_BETWEEN, INSTRUCTIONS_BETWEEN_LARGE, LARGE_KIB = 200, 20, 4096
local CALLERS_SEARCHED = 20
local COMPILED_BYTES_BETWEEN = 4096
local FEW_ARGUMENTS = 100

-- Lua creates this message outside of any protected call, where a failed allocation would end the process. A string
-- that already exists needs no allocation, so this global keeps the message alive.
KEPT_MESSAGE = "error in error handling"

-- These three functions have no arguments or results, so Python allocates nothing in Lua for them.
local limit_memory, make_room, sent_too_much = from_python.limit_memory, from_python.make_room, from_python.sent_too_much
local memory_scale = from_python.memory_scale

local function check_memory()
  if garbage("count") > HELD_KIB_MAX and garbage("count") > HELD_KIB_MAX * memory_scale() then
    garbage("collect")
    if garbage("count") > HELD_KIB_MAX * memory_scale() then error("not enough memory", 0) end
  end
end

-- Wraps Python's function `name`, which takes only strings and numbers, and returns a number.
local function computing(name)
  local called = from_python[name]
  return function(...)
    check_memory()
    return called(...)
  end
end

-- Wraps a Python function that takes a table or returns a string. Python then allocates in Lua, which must not fail.
local function allocating(name)
  local called = from_python[name]
  return function(...)
    check_memory()
    make_room()
    local result = called(...)
    limit_memory()
    return result
  end
end

local bits, seconds_left = computing("bits"), computing("seconds_left")
local call_store, sha1, conversion = allocating("call"), allocating("sha1"), allocating("convert")
local call_directly = from_python.call

-- The time limit. `clock` is the wall clock, which is cheap to read, but only shows when the time may be over. Python
-- then checks this thread's CPU time.

local ask_at, instructions_left, between = 0, 0, INSTRUCTIONS_BETWEEN

local function stop()
  sethook(stop, "", 1)  -- A script that catches the error gets the next one.
  error(TOO_LONG, 0)
end

local function check_time()
  local now = clock()
  if now < ask_at then return end
  local left = seconds_left()
  if left <= 0 then stop() end
  ask_at = now + left
end

local function look()
  instructions_left = instructions_left - between
  if instructions_left <= 0 then stop() end
  check_time()
  local wanted = garbage("count") > LARGE_KIB and INSTRUCTIONS_BETWEEN_LARGE or INSTRUCTIONS_BETWEEN
  if wanted ~= between then
    between = wanted
    sethook(look, "", between)
  end
end

-- Calls a method of `codecs.Conversion`. Python returns an error message, or the table {count, results...}.
local function convert(...)
  local found = conversion(...)
  if found == TOO_LONG then stop() end
  if type(found) == "string" then error(found, 0) end
  return unpack(found, 2, found[1] + 1)
end

-- Load `patterns` and `bounds` last, so that the other libraries keep the original `string` and `table` functions.
local replies, set_random_state, struct = files.replies(), files.random(), files.struct(convert)
local cjson, cmsgpack, reset_cjson = files.codecs(convert)
files.patterns(check_time)
files.bounds(check_time)

-- The library redis.

local resp3 = false  -- The running script has called setresp(3).
local commands_left, bytes_left = 0, 0  -- Counted here, because Python copies each argument, even a repeated one.
local registered  -- While a library loads: the functions that it has registered, by name and in order.

local value_at, FREQUENT_VALUES = replies.value_at, replies.FREQUENT_VALUES

-- Returns redis.call or redis.pcall, which differ only in what `fail` does with an error reply.
local function command_caller(fail)
  return function(...)
    local arguments, count, size = { ... }, select("#", ...), 0
    if count == 0 then return fail({ err = "ERR Please specify at least one argument for this redis lib call" }) end
    if registered then error("redis.call cannot be used while a library loads", 0) end
    for place = 1, count do
      local argument = arguments[place]
      local kind = type(argument)
      if kind == "string" then
        size = size + #argument
      elseif kind == "number" then
        local is_natural = argument > 0 and argument < 2 ^ 53 and argument % 1 == 0  -- "%d" is much faster.
        arguments[place] = format(is_natural and "%d" or "%.17g", argument)
      else
        return fail({ err = "ERR Lua redis lib command arguments must be strings or integers" })
      end
    end
    commands_left, bytes_left = commands_left - 1, bytes_left - size
    if bytes_left < 0 then sent_too_much() end
    if commands_left < 0 or bytes_left < 0 then stop() end
    local reply, now
    if count > FEW_ARGUMENTS then
      reply = call_store(resp3, arguments)
    elseif garbage("count") > ROOMY_KIB then
      reply = call_store(resp3, unpack(arguments, 1, count))
    else  -- With this much free memory, a short reply fits. For a long one, Python makes room itself.
      reply, now = call_directly(resp3, unpack(arguments, 1, count))
      if #reply > SHORT_BYTES then limit_memory() end
    end
    if not now or now >= ask_at then check_time() end
    local value = FREQUENT_VALUES[reply]
    if value ~= nil then return value end
    value = value_at(reply, 1)
    if type(value) == "table" and value.err then return fail(value) end
    return value
  end
end

local WRONG_ARGUMENTS = "ERR wrong number or type of arguments"
local redis = {
  REDIS_VERSION = "7.4.0", REDIS_VERSION_NUM = 0x070400,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  log = function() end,
  set_repl = function() end,
  replicate_commands = function() return true end,
  call = command_caller(function(reply) error(reply, 0) end),
  pcall = command_caller(function(reply) return reply end),
  status_reply = function(text) return type(text) == "string" and { ok = text } or { err = WRONG_ARGUMENTS } end,
  error_reply = function(text)
    if type(text) ~= "string" then return { err = WRONG_ARGUMENTS } end
    text = gsub(text, "^%-", "")
    return { err = find(text, " ", 1, true) and text or "ERR " .. text }
  end,
  sha1hex = function(...)
    if select("#", ...) ~= 1 then error({ err = "ERR wrong number of arguments" }) end
    local digest = sha1(tostring((...)))
    check_time()
    return digest
  end,
  setresp = function(version)
    version = tonumber(version)
    if version ~= 2 and version ~= 3 then error({ err = "ERR RESP version must be 2 or 3." }) end
    resp3 = version == 3
  end,
}

redis.register_function = function(name, callback)
  if not registered then error("redis.register_function can only be called on FUNCTION LOAD command", 0) end
  local named = type(name) == "table" and name or { function_name = name, callback = callback }
  if type(named.function_name) ~= "string" or type(named.callback) ~= "function" then
    error("redis.register_function needs a function_name that is a string, and a callback that is a function", 0)
  end
  registered[#registered + 1] = { named.function_name, named.description or false, named.flags or {} }
  registered[named.function_name] = named.callback
end

-- The `bit` library: operations on 32 bits.

local function bits_of(value, name, place)
  local number = tonumber(value)
  if not number then
    error("bad argument #" .. place .. " to '" .. name .. "' (number expected, got " .. type(value) .. ")", 3)
  end
  if number - number ~= 0 then return 0 end
  return tonumber(format("%.0f", number)) % 2 ^ 32
end

local bit = {}
for name in gmatch("tobit bnot bswap", "%a+") do
  bit[name] = function(number) return bits(name, bits_of(number, name, 1), 0) end
end
for name in gmatch("lshift rshift arshift rol ror", "%a+") do
  bit[name] = function(number, by) return bits(name, bits_of(number, name, 1), bits_of(by, name, 2)) end
end
for name in gmatch("band bor bxor", "%a+") do
  bit[name] = function(first, ...)
    local result, others = bit.tobit(first), { ... }
    for place = 1, select("#", ...) do result = bits(name, result, bits_of(others[place], name, place + 1)) end
    return result
  end
end
bit.tohex = function(number, digits)
  digits = digits == nil and 8 or bit.tobit(digits)
  local text = sub(format("%08x", bits_of(number, "tohex", 1)), 9 - math.min(8, math.abs(digits)))
  return digits < 0 and upper(text) or text
end

-- The globals. All scripts share them, so none can change them.

local protected = setmetatable({}, { __mode = "k" })

local function refuse()
  error("Attempt to modify a readonly table", 2)
end

local function read_only(content)
  local shown = setmetatable({}, { __index = content, __newindex = refuse, __metatable = false })
  protected[shown] = true
  return shown
end

local function absent(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

-- As in Redis, `pcall` returns the error of a command as a string.
local function with_text_errors(done, ...)
  if done or type((...)) ~= "table" or type(rawget(..., "err")) ~= "string" then return done, ... end
  return false, rawget(..., "err")
end

local globals = setmetatable({
  _VERSION = _VERSION, assert = assert, error = error, ipairs = ipairs, next = next, pairs = pairs,
  pcall = function(...) return with_text_errors(pcall(...)) end,
  rawequal = rawequal, rawget = rawget, select = select, tonumber = tonumber, tostring = tostring, type = type,
  unpack = _G.unpack, getmetatable = getmetatable, setmetatable = setmetatable,
  xpcall = function(action, handler)  -- Lua's own xpcall runs its handler without the hook that limits time.
    local results = { pcall(action) }
    if results[1] then return unpack(results, 1, maxn(results)) end
    return false, handler(results[2])
  end,
  rawset = function(content, key, value)
    if protected[content] then refuse() end
    return rawset(content, key, value)
  end,
  string = read_only(string), table = read_only(table), math = read_only(math), os = read_only({ clock = os.clock }),
  redis = read_only(redis), server = read_only(redis), cjson = read_only(cjson), bit = read_only(bit),
  cmsgpack = read_only(cmsgpack), struct = read_only(struct),
}, { __index = absent })
local environment = { __index = globals, __newindex = refuse, __metatable = false }

-- The entry points for Python.

-- No hook runs in the compiler, so pass it the text in pieces, and check the time before each piece.
local function compile(body)
  local at = 1
  local script, problem = load(function()
    if at > 1 and at <= #body and seconds_left() <= 0 then error(TOO_LONG, 0) end
    at = at + COMPILED_BYTES_BETWEEN
    return sub(body, at - COMPILED_BYTES_BETWEEN, at - 1)
  end, "@user_script")
  return script or false, problem
end

local failed_line = 0

local function note_line(problem)
  for level = 1, CALLERS_SEARCHED do
    local caller = getinfo(level, "Sl")
    if not caller then break end
    if caller.source == "@user_script" then
      failed_line = caller.currentline
      break
    end
  end
  return problem
end

-- Runs a library's code, and then its function `name`. For an empty name, it returns a description of each function.
local function call_function(library, name, keys, arguments)
  registered = {}
  library()
  local functions = registered
  registered = nil
  if name == "" then return functions end
  return (functions[name] or error("Function not found", 0))(keys, arguments)
end

-- Returns a function that runs the script, and returns the parts of its reply.
local function prepared(script, keys, arguments, client_resp3, random_state, name)
  local world = setmetatable(name and {} or { KEYS = keys, ARGV = arguments }, environment)
  rawset(world, "_G", read_only(world))
  setfenv(script, world)
  set_random_state(random_state)
  reset_cjson()
  commands_left, bytes_left = COMMANDS_MAX, SENT_BYTES_MAX
  resp3, registered, failed_line, between = false, nil, 0, INSTRUCTIONS_BETWEEN_LARGE
  return function()
    local value, parts = nil, {}
    if name then value = call_function(script, name, keys, arguments) else value = script() end
    replies.encode(value, parts, client_resp3, resp3, 0)
    return parts
  end
end

-- Returns true and the reply, or false, the error and its line.
local function outcome(done, result)
  if done then return true, concat(result), 0 end
  if type(result) == "table" then  -- Avoid `tostring`, which could run the script's own metamethod.
    result = rawget(result, "err")
    return false, type(result) == "string" and result or "ERR unknown error", failed_line
  end
  return false, "ERR " .. ((type(result) == "string" or type(result) == "number") and result or type(result)), failed_line
end

local function run(instructions_max, ...)
  local whole = prepared(...)
  ask_at, instructions_left = clock() + STEP_SECONDS, instructions_max
  sethook(look, "", between)
  local done, result = xpcall(whole, note_line)
  sethook()
  return outcome(done, result)
end

local function for_python(...)
  make_room()
  return ...
end

-- Runs `action` under the memory limit. An error leaves the limit on, but gives Python only a string, which is safe.
local function entry(action)
  return function(...)
    limit_memory()
    return for_python(action(...))
  end
end

return entry(compile), entry(run)
