-- MessagePack, with the functions and errors of Redis's library cmsgpack.

local bytes = ...
local of_integer, to_integer, of_float, to_float = bytes.of_integer, bytes.to_integer, bytes.of_float, bytes.to_float
local byte, char, sub, concat, floor = string.byte, string.char, string.sub, table.concat, math.floor
local type, next, select, unpack, rawget, error = type, next, select, unpack, rawget, error

local PACKED_DEPTH_MAX = 16  -- Deeper tables become nil, which also ends cycles.
local UNPACKED_DEPTH_MAX = 1000
local MISSING, BAD = "Missing bytes in input.", "Bad data format in input."

local function number_bytes(number)
  if floor(number) ~= number or number >= 2 ^ 63 or number < -2 ^ 63 then
    local single = of_float(number, 4)
    return to_float(single, 1, 4) == number and "\202" .. single or "\203" .. of_float(number, 8)
  end
  if number >= -32 and number < 128 then return char(number % 256) end
  for step = 0, 3 do
    local size = 2 ^ step
    if number >= 0 and number < 256 ^ size then return char(204 + step) .. of_integer(number, size) end
    if number < 0 and number >= -256 ^ size / 2 then return char(208 + step) .. of_integer(number, size) end
  end
end

-- `short`: the first marker that includes the size. `long`: the marker of a size in two bytes.
local function header(size, short, short_sizes, long)
  if size < short_sizes then return char(short + size) end
  return size < 65536 and char(long) .. of_integer(size, 2) or char(long + 1) .. of_integer(size, 4)
end

local function pack_value(value, parts, depth)
  local kind = type(value)
  if kind == "string" then
    local size = #value
    parts[#parts + 1] = (size >= 32 and size < 256) and char(217, size) or header(size, 160, 32, 218)
    parts[#parts + 1] = value
  elseif kind == "number" then
    parts[#parts + 1] = number_bytes(value)
  elseif kind == "boolean" then
    parts[#parts + 1] = value and "\195" or "\194"
  elseif kind ~= "table" or depth == PACKED_DEPTH_MAX then
    parts[#parts + 1] = "\192"
  else
    local count, length = 0, 0
    for _ in next, value do count = count + 1 end
    while rawget(value, length + 1) ~= nil do length = length + 1 end
    if count == length then
      parts[#parts + 1] = header(count, 144, 16, 220)
      for place = 1, count do pack_value(value[place], parts, depth + 1) end
    else
      parts[#parts + 1] = header(count, 128, 16, 222)
      for key, item in next, value do
        pack_value(key, parts, depth + 1)
        pack_value(item, parts, depth + 1)
      end
    end
  end
end

-- Marker -> what follows it, and the bytes of that number or size.
local KINDS, SIZES = {}, {}
for first, kinds in next, {
  [202] = { "float", 4, 8 }, [204] = { "unsigned", 1, 2, 4, 8 }, [208] = { "signed", 1, 2, 4, 8 },
  [217] = { "string", 1, 2, 4 }, [220] = { "array", 2, 4 }, [222] = { "map", 2, 4 },
} do
  for place = 2, #kinds do KINDS[first + place - 2], SIZES[first + place - 2] = kinds[1], kinds[place] end
end

local function value_at(text, at, depth)
  local marker, kind, size = byte(text, at) or error(MISSING, 0), nil, nil
  at = at + 1
  if marker < 128 then return marker, at
  elseif marker < 144 then kind, size = "map", marker - 128
  elseif marker < 160 then kind, size = "array", marker - 144
  elseif marker < 192 then kind, size = "string", marker - 160
  elseif marker >= 224 then return marker - 256, at
  elseif marker == 192 then return nil, at
  elseif marker == 194 or marker == 195 then return marker == 195, at
  else
    kind = KINDS[marker] or error(BAD, 0)
    local width = SIZES[marker]
    if at + width - 1 > #text then error(MISSING, 0) end
    if kind == "float" then return to_float(text, at, width), at + width end
    size, at = to_integer(text, at, width, kind == "signed"), at + width
    if kind == "signed" or kind == "unsigned" then return size, at end
  end
  if at + size - 1 > #text then error(MISSING, 0) end
  if kind == "string" then return sub(text, at, at + size - 1), at + size end
  if depth > UNPACKED_DEPTH_MAX then error("Found too many nested data structures", 0) end
  local found = {}
  for place = 1, size do
    local key = place
    if kind == "map" then key, at = value_at(text, at, depth + 1) end
    found[key], at = value_at(text, at, depth + 1)
  end
  return found, at
end

-- The offset after at most `limit` values (-1 at the end of the text), the values, and their number.
local function values_at(text, offset, limit)
  if type(text) == "number" then text = text .. "" end
  if type(text) ~= "string" then error("bad argument #1 to 'unpack' (string expected, got " .. type(text) .. ")", 3) end
  if offset < 0 or limit < 0 then
    error("Invalid request to unpack with offset of " .. offset .. " and limit of " .. limit .. ".", 3)
  end
  if offset > #text then error("Start offset " .. offset .. " greater than input length " .. #text .. ".", 3) end
  local values, count, at = {}, 0, offset + 1
  while at <= #text and count < limit do
    count = count + 1
    values[count], at = value_at(text, at, 0)
  end
  return at > #text and -1 or at - 1, values, count
end

local function unpack_limit(text, limit, offset)
  local after, values, count = values_at(text, floor(offset or 0), floor(limit))
  return after, unpack(values, 1, count)
end

return {
  pack = function(...)
    local values, count, parts = { ... }, select("#", ...), {}
    if count == 0 then error("bad argument #0 to 'pack' (MessagePack pack needs input.)", 2) end
    for place = 1, count do pack_value(values[place], parts, 0) end
    return concat(parts)
  end,
  unpack = function(text)
    local _, values, count = values_at(text, 0, 1 / 0)
    return unpack(values, 1, count)
  end,
  unpack_one = function(text, offset) return unpack_limit(text, 1, offset) end,
  unpack_limit = unpack_limit,
}
