-- string.find, match, gmatch and gsub, in a form that can be interrupted.
--
-- Lua's own functions are written in C, where no hook runs, and can backtrack for years. So they get only the calls
-- whose worst case is short. The others go to a matcher in Lua, which gives the same results more slowly.

local check_time = ...
local error, type, tostring, tonumber, select, unpack = error, type, tostring, tonumber, select, unpack
local find, match, gmatch, gsub = string.find, string.match, string.gmatch, string.gsub
local sub, byte, char, concat, remove = string.sub, string.byte, string.char, table.concat, table.remove
local floor, min, max, modf, setmetatable = math.floor, math.min, math.max, math.modf, setmetatable

-- Limits on the work of one call to Lua's C functions.
local STEPS_MAX, MATCHED_BYTES_MAX, COMPARED_BYTES_MAX = 5e5, 4e6, 5e8
local REPLACED_BYTES_MAX, PATTERN_BYTES_MAX = 1048576, 1000
local LONG = 4096  -- A call with more bytes or steps than this checks the time first.
local CAPTURES_MAX = 32

-- True if the C matcher is always fast. A search costs up to the size of the text times that of the pattern. Each
-- quantifier multiplies that by the size of the text again, except one at the very end, which never backtracks.
local function is_quick(text, pattern)
  if #text + #pattern > LONG then check_time() end
  local anchored = sub(pattern, 1, 1) == "^"
  if not anchored and #text * #pattern > MATCHED_BYTES_MAX then return false end
  if not find(pattern, "[%*%+%-%?b]") then return true end
  if #pattern > PATTERN_BYTES_MAX then return false end
  local bare = gsub(gsub(pattern, "%%.", "x"), "%[%^?%]?[^%]]*%]", "x")
  bare = gsub(bare, "[%*%+%-%?](%)*)$", "%1")
  local loops = select(2, gsub(bare, "[%*%+%-]", "")) + select(2, gsub(pattern, "%%b", ""))
  local _, options = gsub(bare, "%?", "")
  local steps = (#text + 1) ^ (anchored and loops or loops + 1) * 3 ^ options
  if steps > LONG then check_time() end
  return (loops + options == 0 or steps <= STEPS_MAX) and (steps + #text) * #pattern <= MATCHED_BYTES_MAX
end

-- The matcher in Lua.

-- Returns the character class at `at`, as a table from bytes to booleans, and the position after it.
local function class_at(pattern, at)
  local first, last = sub(pattern, at, at), at
  if first == "%" then
    last = at < #pattern and at + 1 or error("malformed pattern (ends with '%')", 0)
  elseif first == "[" then
    last = sub(pattern, at + 1, at + 1) == "^" and at + 2 or at + 1
    repeat
      if last > #pattern then error("malformed pattern (missing ']')", 0) end
      last = last + (sub(pattern, last, last) == "%" and 2 or 1)
    until sub(pattern, last, last) == "]"
  end
  local single = "^" .. (first == "$" and "%$" or sub(pattern, at, last))
  return setmetatable({}, { __index = function(known, code)
    if not code then return false end
    check_time()
    known[code] = find(char(code), single) ~= nil
    return known[code]
  end }), last + 1
end

-- Each item of a pattern becomes a step. `step(text, at)` matches it and the `rest` of the pattern from `at`, and
-- returns the position after the match, or a false value.
local STEPS = {}

STEPS[""] = function(rest, class)
  return function(text, at) return class[byte(text, at)] and rest(text, at + 1) end
end
STEPS["?"] = function(rest, class)
  return function(text, at) return class[byte(text, at)] and rest(text, at + 1) or rest(text, at) end
end
STEPS["*"] = function(rest, class)
  return function(text, at)
    local last = at
    while class[byte(text, last)] do last = last + 1 end
    for from = last, at, -1 do
      local after = rest(text, from)
      if after then return after end
    end
  end
end
STEPS["+"] = function(rest, class) return STEPS[""](STEPS["*"](rest, class), class) end
STEPS["-"] = function(rest, class)
  return function(text, at)
    while true do
      local after = rest(text, at)
      if after or not class[byte(text, at)] then return after end
      at = at + 1
    end
  end
end
STEPS.finish = function(rest)
  return function(text, at) return at > #text and rest(text, at) end
end
STEPS.frontier = function(rest, class)
  return function(text, at)
    return not class[at > 1 and byte(text, at - 1) or 0] and class[byte(text, at) or 0] and rest(text, at)
  end
end
STEPS.balance = function(rest, left, right)
  return function(text, at)
    local depth = byte(text, at) == left and 1
    for place = at + 1, depth and #text or 0 do
      local code = byte(text, place)
      depth = depth + (code == right and -1 or code == left and 1 or 0)
      if depth == 0 then return rest(text, place + 1) end
    end
  end
end
STEPS.capture = function(rest, capture, field)
  return function(text, at)
    capture[field] = at
    return rest(text, at)
  end
end
STEPS.again = function(rest, capture)
  return function(text, at)
    local after = capture.after and at + capture.after - capture.first
    return after and sub(text, at, after - 1) == sub(text, capture.first, capture.after - 1) and rest(text, after)
  end
end

-- Returns the items of a pattern from `at`, each a kind of step with its arguments, and the captures.
local function parsed(pattern, at)
  local items, captures, open = {}, {}, {}
  while at <= #pattern do
    local letter, two, item, after = sub(pattern, at, at), sub(pattern, at, at + 1), nil, at + 1
    if letter == "(" then
      if #captures == CAPTURES_MAX then error("too many captures", 0) end
      item = { "capture", { closed = two == "()" }, "first" }
      captures[#captures + 1] = item[2]
      if two == "()" then after = at + 2 else open[#open + 1] = item[2] end
    elseif letter == ")" then
      item = { "capture", remove(open) or error("invalid pattern capture", 0), "after" }
      item[2].closed = true
    elseif two == "$" then
      item = { "finish" }
    elseif two == "%b" then
      if at + 3 > #pattern then error("unbalanced pattern", 0) end
      item, after = { "balance", byte(pattern, at + 2, at + 3) }, at + 4
    elseif two == "%f" then
      if sub(pattern, at + 2, at + 2) ~= "[" then error("missing '[' after '%f' in pattern", 0) end
      item = { "frontier" }
      item[2], after = class_at(pattern, at + 2)
    elseif find(two, "%%%d") then
      item, after = { "again", captures[tonumber(sub(two, 2))] }, at + 2
      if not (item[2] and item[2].closed) then error("invalid capture index", 0) end
    else
      item = {}
      item[2], after = class_at(pattern, at)
      item[1] = match(pattern, "^[%*%+%-%?]?", after)
      after = after + #item[1]
    end
    items[#items + 1], at = item, after
  end
  if #open > 0 then error("unfinished capture", 0) end
  return items, captures
end

-- Returns a function of a text and a position, with the results of `string.find`.
local function finder(pattern)
  pattern = match(pattern, "^%Z*")  -- In Lua 5.1, a zero byte ends a pattern.
  local anchored = sub(pattern, 1, 1) == "^"
  local items, captures = parsed(pattern, anchored and 2 or 1)
  local step = function(_, at) return at end
  for place = #items, 1, -1 do step = STEPS[items[place][1]](step, items[place][2], items[place][3]) end
  return function(text, from)
    for at = from, anchored and from or #text + 1 do
      local after = step(text, at)
      if after then
        local values = {}
        for place = 1, #captures do
          local capture = captures[place]
          values[place] = capture.after and sub(text, capture.first, capture.after - 1) or capture.first
        end
        return at, after - 1, unpack(values)
      end
    end
    return nil
  end
end

-- Converts the results of `find` to those of `match`.
local function captured(text, first, last, ...)
  if not first then return nil end
  if ... then return ... end
  return sub(text, first, last)
end

local function find_in_windows(text, wanted, from)
  local window = max(1, floor(COMPARED_BYTES_MAX / 10 / #wanted))
  for at = from, #text - #wanted + 1, window do
    check_time()
    local first, last = find(sub(text, at, at + window + #wanted - 2), wanted, 1, true)
    if first then return at + first - 1, at + last - 1 end
  end
  return nil
end

local function replacement(by, whole, ...)
  local value
  if type(by) == "function" then
    value = by(...)
  elseif type(by) == "table" then
    value = by[(...)]
  else
    local values = { [0] = whole, ... }
    value = gsub(by, "%%(.?)", function(letter)
      if not find(letter, "%d") then return letter == "" and "\0" or letter end
      return values[tonumber(letter)] or error("invalid capture index", 0)
    end)
  end
  if value and type(value) ~= "string" and type(value) ~= "number" then
    error("invalid replacement value (a " .. type(value) .. ")", 0)
  end
  return value or whole
end

local function replace_all(text, pattern, by, most)
  local search, anchored = finder(pattern), sub(pattern, 1, 1) == "^"
  local done, parts, count, at, copied = {}, {}, 0, 1, 1
  local function replace(first, last, ...)
    if not first then return false end
    parts[#parts + 1] = sub(text, copied, first - 1) .. replacement(by, sub(text, first, last), captured(text, first, last, ...))
    if #parts == LONG then done[#done + 1], parts = concat(parts), {} end
    count, at, copied = count + 1, max(first, last) + 1, last + 1
    return not anchored
  end
  while count + 1 <= most and replace(search(text, at)) do end
  return concat(done) .. concat(parts) .. sub(text, copied), count
end

-- The functions for scripts. Arguments of the wrong type go to C, which raises the usual errors.

local function as_text(value)
  return type(value) == "number" and tostring(value) or value
end

local function are_valid(text, pattern, number)
  return type(text) == "string" and type(pattern) == "string" and (number == nil or tonumber(number))
end

local function start_in(text, from)
  from = modf(tonumber(from) or 1)
  return min(#text + 1, max(1, from < 0 and #text + from + 1 or from))
end

string.find = function(text, pattern, from, plain)
  text, pattern = as_text(text), as_text(pattern)
  if not are_valid(text, pattern, from) then return find(text, pattern, from) end
  if plain or not find(match(pattern, "^%Z*"), "[%^%$%*%+%?%.%(%[%%%-]") then
    if #text + #pattern > LONG then check_time() end
    if (#text - #pattern + 1) * #pattern > COMPARED_BYTES_MAX then
      return find_in_windows(text, pattern, start_in(text, from))
    end
  elseif not is_quick(text, pattern) then
    return finder(pattern)(text, start_in(text, from))
  end
  return find(text, pattern, from, plain)
end

string.match = function(text, pattern, from)
  text, pattern = as_text(text), as_text(pattern)
  if not are_valid(text, pattern, from) or is_quick(text, pattern) then return match(text, pattern, from) end
  return captured(text, finder(pattern)(text, start_in(text, from)))
end

string.gmatch = function(text, pattern)
  text, pattern = as_text(text), as_text(pattern)
  if not are_valid(text, pattern) then return gmatch(text, pattern) end
  if sub(pattern, 1, 1) == "^" then pattern = "%" .. pattern end  -- gmatch has no anchors.
  if is_quick(text, pattern) then return gmatch(text, pattern) end
  local search, at = finder(pattern), 1
  local function advanced(first, last, ...)
    at = first and max(first, last) + 1 or #text + 2
    return captured(text, first, last, ...)
  end
  return function() return advanced(search(text, at)) end
end

string.gsub = function(text, pattern, by, most)
  text, pattern, by = as_text(text), as_text(pattern), as_text(by)
  local kind = type(by)
  if not are_valid(text, pattern, most) or not (kind == "string" or kind == "table" or kind == "function") then
    return gsub(text, pattern, by, most)
  end
  local expands = kind == "string" and #text * #by > MATCHED_BYTES_MAX and find(by, "%", 1, true)
  if expands or #text > REPLACED_BYTES_MAX or not is_quick(text, pattern) then
    return replace_all(text, pattern, by, tonumber(most) or #text + 1)
  end
  -- Running Lua code for each match lets the hook interrupt a long series of them.
  if kind == "function" then return gsub(text, pattern, function(...) return (by(...)) end, most) end
  return gsub(text, pattern, by, most)
end
