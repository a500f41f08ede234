-- The libraries cjson and cmsgpack, with the functions and settings that they have in Redis. `codecs.py` does the work.

local convert = ...
local error, type, tonumber, select, floor = error, type, tonumber, select, math.floor

local DEPTH_MAX = 1000
local null = newproxy(false)

-- Redis keeps these settings for later scripts. Here each run starts afresh, because each node has its own Lua state.
local DEFAULTS = {
  encode_max_depth = DEPTH_MAX, decode_max_depth = DEPTH_MAX, encode_number_precision = 14,
  encode_keep_buffer = true, encode_invalid_numbers = false,
}
local settings = DEFAULTS

local function text_of(value, name)
  if type(value) == "string" or type(value) == "number" then return value .. "" end
  error("bad argument #1 to '" .. name .. "' (string expected, got " .. type(value) .. ")", 3)
end

local cjson = {
  null = null,
  encode = function(value)
    local depth, digits = settings.encode_max_depth, settings.encode_number_precision
    return convert("to_json", value, depth, digits, settings.encode_invalid_numbers)
  end,
  decode = function(text)
    text = text_of(text, "decode")
    local number = #text < 100 and tonumber(text)  -- Like cjson, this accepts 007, 0x10 and nan.
    return number or convert("from_json", text, settings.decode_max_depth, null)
  end,
}

local SWITCHES = { [true] = true, [false] = false, on = true, off = false }

local function checked(name, value)
  if type(DEFAULTS[name]) == "number" then
    value = tonumber(value)
    if value and value >= 1 then return math.min(floor(value), DEFAULTS[name]) end
  elseif SWITCHES[value] ~= nil then
    return SWITCHES[value]
  elseif value == "null" and name == "encode_invalid_numbers" then
    return value
  end
  error("bad argument #1 to '" .. name .. "' (invalid option)", 3)
end

for name in next, DEFAULTS do
  cjson[name] = function(value)
    if value ~= nil then
      if settings == DEFAULTS then settings = setmetatable({}, { __index = DEFAULTS }) end
      settings[name] = checked(name, value)
    end
    return settings[name]
  end
end

local function unpack_limit(text, limit, offset)
  return convert("from_msgpack_at", text_of(text, "unpack"), floor(offset or 0), floor(limit))
end

local cmsgpack = {
  pack = function(...)
    if select("#", ...) == 0 then error("bad argument #0 to 'pack' (MessagePack pack needs input.)", 2) end
    return convert("to_msgpack", { ... }, select("#", ...))
  end,
  unpack = function(text) return convert("from_msgpack", text_of(text, "unpack")) end,
  unpack_one = function(text, offset) return unpack_limit(text, 1, offset) end,
  unpack_limit = unpack_limit,
}

return cjson, cmsgpack, function() settings = DEFAULTS end
