-- Bounds the functions of `string` and `table` that could run for long. They are written in C, where the hook that
-- limits a script's time cannot interrupt them. Some also overflow C's integers.

local check_time = ...
local error, type, tostring, tonumber, select, unpack = error, type, tostring, tonumber, select, unpack
local rep, sort, insert, remove, concat = string.rep, table.sort, table.insert, table.remove, table.concat

local REPEATED_BYTES_MAX = 1048576  -- Longer strings are built by doubling, which is faster and can be interrupted.
local ELEMENTS_MAX = 4194304  -- More than fit in memory. Only a table with gaps has a greater length.
local INT_MIN, INT_MAX = -2 ^ 31, 2 ^ 31 - 1
local LONG = 4096  -- A call on more bytes or elements than this checks the time first.

function string.rep(text, count)
  if type(text) == "number" then text = tostring(text) end
  local size = #text * count
  if size > REPEATED_BYTES_MAX and count + 0 >= 2 then
    check_time()
    return string.rep(text .. text, count / 2) .. rep(text, count % 2)
  end
  if not (size >= 1) then return "" end  -- Lua would loop `count` times.
  if size > LONG then check_time() end
  return rep(text, count)
end
for _, name in ipairs({ "upper", "lower", "reverse" }) do
  local convert = string[name]
  string[name] = function(text)
    if type(text) == "string" and #text > LONG then check_time() end
    return convert(text)
  end
end
string.dump, string.gfind = nil, nil
getmetatable("").__metatable = false

local function is_int(number)
  return number >= INT_MIN and number <= INT_MAX
end

-- Lua writes beyond its stack if the number of results overflows (CVE-2025-46817).
_G.unpack = function(...)
  local list, from, to = ...
  if (from ~= nil or to ~= nil) and type(list) == "table" then
    from, to = tonumber(from) or 1, tonumber(to) or #list
    if not (is_int(from) and is_int(to) and to - from < ELEMENTS_MAX) then error("too many results to unpack", 2) end
  end
  return unpack(...)
end

local function check_moved(list, from)
  if type(list) ~= "table" then return end
  from = tonumber(from) or 1
  local moved = #list - from
  if not (is_int(from) and moved <= ELEMENTS_MAX and moved >= -ELEMENTS_MAX) then error("position out of bounds", 3) end
  if moved > LONG then check_time() end
end

table.insert = function(list, ...)
  if select("#", ...) == 2 then check_moved(list, (...)) end
  return insert(list, ...)
end
table.remove = function(list, from)
  if from ~= nil then check_moved(list, from) end
  return remove(list, from)
end
table.concat = function(list, ...)
  check_moved(list)
  return concat(list, ...)
end
table.sort = function(list, before)
  if before == nil then return sort(list, function(one, other) return one < other end) end
  return sort(list, function(one, other) return (before(one, other)) end)
end
table.foreachi = function(list, action)
  for place = 1, #list do
    local result = action(place, rawget(list, place))
    if result ~= nil then return result end
  end
end
table.foreach = function(content, action)
  for key, value in next, content do
    local result = action(key, value)
    if result ~= nil then return result end
  end
end
table.maxn = function(content)
  local greatest = 0
  for key in next, content do
    if type(key) == "number" and key > greatest then greatest = key end
  end
  return greatest
end
