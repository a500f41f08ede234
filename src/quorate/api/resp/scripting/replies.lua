-- Converts replies of commands to Lua values, and the value that a script returns to a reply.

local find, match, sub, gsub, format = string.find, string.match, string.sub, string.gsub, string.format
local type, next, ipairs, rawget, tonumber, huge = type, next, ipairs, rawget, tonumber, math.huge

local DEPTH_MAX = 100
local INFINITE = { inf = huge, ["-inf"] = -huge }
local FREQUENT_VALUES = { [":0\r\n"] = 0, [":1\r\n"] = 1, ["$-1\r\n"] = false }

-- Returns the Lua value of the reply that begins at `at`, and the position of the next reply.
local function value_at(body, at)
  local kind, line
  kind, line, at = match(body, "^(.)(.-)\r\n()", at)
  if kind == "$" then
    if line == "-1" then return false, at end
    local stop = at + line
    return sub(body, at, stop - 1), stop + 2
  end
  if kind == ":" then return line + 0, at end
  if kind == "+" then return { ok = line }, at end
  if kind == "-" then return { err = line }, at end
  if kind == "_" then return nil, at end
  if kind == "," then return { double = INFINITE[line] or tonumber(line) }, at end
  local size = tonumber(line)
  if size < 0 then return false, at end
  local found = {}
  if kind == "*" then
    for place = 1, size do found[place], at = value_at(body, at) end
    return found, at
  end
  for _ = 1, size do
    local key
    key, at = value_at(body, at)
    if kind == "~" then found[key] = true else found[key], at = value_at(body, at) end
  end
  return kind == "~" and { set = found } or { map = found }, at
end

local function bulk(text)
  return format("$%d\r\n", #text) .. text .. "\r\n"
end

local function line(mark, text)
  if find(text, "\r", 1, true) or find(text, "\n", 1, true) then text = gsub(text, "[\r\n]", " ") end
  return mark .. text .. "\r\n"
end

local function double_text(number)
  if number ~= number then return "nan" end
  for digits = 15, 16 do
    local text = format("%." .. digits .. "g", number)
    if tonumber(text) == number then return text end
  end
  return format("%.17g", number)
end

local function field(content, name, kind)
  local value = rawget(content, name)
  return value and type(value) == kind and value
end

-- Encodes a table that stands for a single value, such as {ok = "OK"}. Returns nil for a collection.
local function single(value, resp3)
  if field(value, "err", "string") then return line("-", value.err) end
  if field(value, "ok", "string") then return line("+", value.ok) end
  if field(value, "double", "number") then
    return resp3 and line(",", double_text(value.double)) or bulk(double_text(value.double))
  end
  if field(value, "big_number", "string") then
    return resp3 and line("(", value.big_number) or bulk((gsub(value.big_number, "[\r\n]", " ")))
  end
  local verbatim = field(value, "verbatim_string", "table")
  if verbatim and field(verbatim, "format", "string") and field(verbatim, "string", "string") then
    if not resp3 then return bulk(verbatim.string) end
    return "=" .. sub(bulk(sub(verbatim.format .. "   ", 1, 3) .. ":" .. verbatim.string), 2)
  end
end

-- Appends the reply to `parts`. `resp3`: the client speaks RESP3. `booleans`: the script has called setresp(3).
local function encode(value, parts, resp3, booleans, depth)
  local kind, place = type(value), #parts + 1
  if kind == "string" then
    parts[place] = bulk(value)
  elseif kind == "number" then
    parts[place] = format(":%d\r\n", value)
  elseif kind == "boolean" and (value or booleans) then
    parts[place] = (resp3 and booleans) and (value and "#t\r\n" or "#f\r\n") or (value and ":1\r\n" or ":0\r\n")
  elseif kind ~= "table" then
    parts[place] = resp3 and "_\r\n" or "$-1\r\n"
  else
    parts[place] = single(value, resp3) or depth > DEPTH_MAX and "-ERR reached lua stack limit\r\n" or ""
    if parts[place] ~= "" then return end
    local map, count = field(value, "map", "table"), 0
    local members = map or field(value, "set", "table")
    if members then
      for key, item in next, members do
        count = count + 1
        encode(key, parts, resp3, booleans, depth + 1)
        if map then encode(item, parts, resp3, booleans, depth + 1) end
      end
    else
      for index, item in ipairs(value) do
        count = index
        encode(item, parts, resp3, booleans, depth + 1)
      end
    end
    local mark = resp3 and members and (map and "%" or "~") or "*"
    parts[place] = format("%s%d\r\n", mark, map and not resp3 and 2 * count or count)
  end
end

return { value_at = value_at, encode = encode, FREQUENT_VALUES = FREQUENT_VALUES }
