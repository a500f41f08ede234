-- Binary records, with the formats and errors of Redis's library struct. Native sizes are those of a 64-bit,
-- little-endian machine, so that all nodes agree.

local convert = ...
local sub, find, match, rep = string.sub, string.find, string.match, string.rep
local concat, min, floor, type, tonumber, error = table.concat, math.min, math.floor, type, tonumber, error

local SIZES = { b = 1, B = 1, h = 2, H = 2, i = 4, I = 4, l = 8, L = 8, T = 8, f = 4, d = 8, x = 1, c = 1, s = 0 }
local INTEGER_BYTES_MAX, ALIGNMENT_NATIVE = 32, 8

local function refuse(name, place, why)
  error("bad argument #" .. place .. " to '" .. name .. "' (" .. why .. ")", 0)
end

local function text_of(value, name, place)
  if type(value) == "number" then return value .. "" end
  return type(value) == "string" and value or refuse(name, place, "string expected, got " .. type(value))
end

-- Calls `field(letter, size, alignment, little_endian)` for each field of a format.
local function each_field(format, name, field)
  format = text_of(format, name, 1)
  local at, little, alignment = 1, true, 1
  while at <= #format do
    local letter = sub(format, at, at)
    local digits = find("iIc!", letter, 1, true) and match(format, "^%d*", at + 1) or ""
    local size = tonumber(digits) or SIZES[letter]
    at = at + 1 + #digits
    if size and size >= 2 ^ 31 then error("integral size overflow", 0) end
    if letter == "<" or letter == ">" then
      little = letter == "<"
    elseif letter == "!" then
      alignment = size or ALIGNMENT_NATIVE
      if math.frexp(alignment) ~= 0.5 then error("alignment " .. alignment .. " is not a power of 2", 0) end
    elseif size then
      if letter ~= "c" and size > INTEGER_BYTES_MAX then
        error("integral size " .. size .. " is larger than limit of " .. INTEGER_BYTES_MAX, 0)
      end
      field(letter, size, (letter == "c" or size == 0) and 1 or min(size, alignment), little)
    elseif letter ~= " " then
      refuse(name, 1, "invalid format option '" .. letter .. "'")
    end
  end
end

local struct = {}

function struct.pack(format, ...)
  local values, parts, total, place = { ... }, {}, 0, 1
  each_field(format, "pack", function(letter, size, alignment, little)
    local value, packed = values[place], "\0"
    if letter ~= "x" then place = place + 1 end
    if letter == "s" then
      packed = text_of(value, "pack", place) .. "\0"
    elseif letter == "c" then
      packed = text_of(value, "pack", place)
      if #packed < size then refuse("pack", place + 1, "string too short") end
      if size > 0 then packed = sub(packed, 1, size) end
    elseif letter ~= "x" then
      local number = tonumber(value) or refuse("pack", place, "number expected, got " .. type(value))
      packed = convert("to_binary", number, letter, size, little)
    end
    if total % alignment > 0 then packed = rep("\0", -total % alignment) .. packed end
    parts[#parts + 1], total = packed, total + #packed
  end)
  return concat(parts)
end

-- Returns the values, and the position after them.
function struct.unpack(format, text, from)
  text = text_of(text, "unpack", 2)
  local values, offset = {}, floor(from or 1) - 1
  if offset < 0 then refuse("unpack", 3, "offset must be 1 or greater") end
  each_field(format, "unpack", function(letter, size, alignment, little)
    offset = offset + -offset % alignment
    if letter == "c" and size == 0 then
      size = tonumber(values[#values]) or error("format 'c0' needs a previous size", 0)
      size, values[#values] = floor(size), nil
    end
    if not (size >= 0 and offset + size <= #text) then refuse("unpack", 2, "data string too short") end
    if letter == "s" then size = (find(text, "\0", offset + 1, true) or error("unfinished string in data", 0)) - offset end
    local part = sub(text, offset + 1, offset + size - (letter == "s" and 1 or 0))
    offset = offset + size
    if letter == "c" or letter == "s" then
      values[#values + 1] = part
    elseif letter ~= "x" then
      values[#values + 1] = convert("from_binary", part, letter, little)
    end
  end)
  values[#values + 1] = offset + 1
  return unpack(values)
end

function struct.size(format)
  local total = 0
  each_field(format, "size", function(letter, size, alignment)
    if letter == "s" then refuse("size", 1, "option 's' has no fixed size") end
    if letter == "c" and size == 0 then refuse("size", 1, "option 'c0' has no fixed size") end
    total = total + -total % alignment + size
  end)
  return total
end

return struct
