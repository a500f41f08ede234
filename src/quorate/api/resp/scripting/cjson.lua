-- JSON, with the functions and errors of Redis's library cjson.

local stop_script = ...
local error, type, tostring, tonumber, next = error, type, tostring, tonumber, next
local floor, huge, min = math.floor, math.huge, math.min
local find, match, gsub, sub = string.find, string.match, string.gsub, string.sub
local byte, char, format, concat = string.byte, string.char, string.format, table.concat

local DEPTH_MAX = 1000
local TEXT_BYTES_MAX = 16777216  -- The hook cannot interrupt a search through one string.
local LONG = 65536
local null = newproxy(false)

-- Redis keeps these settings for later scripts. Here each run starts afresh, because each node has its own Lua state.
local DEFAULTS = {
  encode_max_depth = DEPTH_MAX, decode_max_depth = DEPTH_MAX, encode_keep_buffer = true, encode_invalid_numbers = false,
}
local settings = DEFAULTS

local ESCAPES = { ['"'] = '\\"', ["\\"] = "\\\\", ["/"] = "\\/", ["\b"] = "\\b", ["\f"] = "\\f", ["\n"] = "\\n",
  ["\r"] = "\\r", ["\t"] = "\\t" }
local UNESCAPED = { ['"'] = '"', ["\\"] = "\\", ["/"] = "/", b = "\b", f = "\f", n = "\n", r = "\r", t = "\t" }

local function escaped(letter)
  return ESCAPES[letter] or format("\\u%04x", byte(letter))
end

-- An anchored pattern skips plain bytes several times as fast as a search does.
local function long_json_text(text)
  if #text >= TEXT_BYTES_MAX then stop_script() end
  local parts, at = { '"' }, 1
  while true do
    local stop = match(text, '^[^%c"\\/\127]*()', at)
    parts[#parts + 1] = sub(text, at, stop - 1)
    if stop > #text then return concat(parts) .. '"' end
    parts[#parts + 1] = gsub(sub(text, stop, stop + 1023), '[%c"\\/\127]', escaped)
    at = min(stop + 1024, #text + 1)
  end
end

local function json_text(text)
  if #text > LONG then return long_json_text(text) end
  return '"' .. gsub(text, '[%c"\\/\127]', escaped) .. '"'
end

local function length_of(list)
  local greatest, count = 0, 0
  for key in next, list do
    if type(key) ~= "number" or key < 1 or floor(key) ~= key then return nil end
    greatest, count = key > greatest and key or greatest, count + 1
  end
  if greatest > 10 and greatest > 2 * count then error("Cannot serialise table: excessively sparse array", 0) end
  return greatest > 0 and greatest or nil
end

local function to_json(value, parts, depth)
  local kind = type(value)
  if kind == "string" then
    parts[#parts + 1] = json_text(value)
  elseif kind == "number" then
    if value ~= value or value == huge or value == -huge then
      local invalid = settings.encode_invalid_numbers or error("Cannot serialise number: must not be NaN or Inf", 0)
      parts[#parts + 1] = invalid == "null" and "null" or value ~= value and "nan" or value > 0 and "inf" or "-inf"
    else
      parts[#parts + 1] = format("%.14g", value)
    end
  elseif kind == "boolean" then
    parts[#parts + 1] = tostring(value)
  elseif value == nil or value == null then
    parts[#parts + 1] = "null"
  elseif kind ~= "table" then
    error("Cannot serialise " .. kind .. ": type not supported", 0)
  elseif depth >= settings.encode_max_depth then
    error("Cannot serialise, excessive depth", 0)
  else
    local length = length_of(value)
    parts[#parts + 1] = length and "[" or "{"
    if length then
      for place = 1, length do
        if place > 1 then parts[#parts + 1] = "," end
        to_json(value[place], parts, depth + 1)
      end
    else
      local first = true
      for key, item in next, value do
        if type(key) ~= "string" and type(key) ~= "number" then
          error("Cannot serialise table: table key must be a number or string", 0)
        end
        parts[#parts + 1] = (first and "" or ",") .. json_text(tostring(key)) .. ":"
        to_json(item, parts, depth + 1)
        first = false
      end
    end
    parts[#parts + 1] = length and "]" or "}"
  end
end

local function utf8(code)
  if code < 128 then return char(code) end
  if code < 2048 then return char(192 + floor(code / 64), 128 + code % 64) end
  if code < 65536 then return char(224 + floor(code / 4096), 128 + floor(code / 64) % 64, 128 + code % 64) end
  return char(240 + floor(code / 262144), 128 + floor(code / 4096) % 64, 128 + floor(code / 64) % 64, 128 + code % 64)
end

local function bad_json(at)
  error("Expected value but found invalid token at character " .. at, 0)
end

local function text_at(text, at)
  local parts = {}
  while true do
    local stop = match(text, '^[^%c"\\]*()', at)
    if stop > #text then bad_json(at) end
    parts[#parts + 1] = sub(text, at, stop - 1)
    local letter = sub(text, stop, stop)
    if letter == '"' then return concat(parts), stop + 1 end
    if letter ~= "\\" then bad_json(stop) end
    letter = sub(text, stop + 1, stop + 1)
    at = stop + 2
    if letter == "u" then
      local code = tonumber(match(text, "^%x%x%x%x", at) or bad_json(at), 16)
      at = at + 4
      local low = code >= 55296 and code < 56320 and match(text, "^\\u([dD][c-fC-F]%x%x)", at)
      if low then
        code, at = 65536 + (code - 55296) * 1024 + tonumber(low, 16) - 56320, at + 6
      end
      parts[#parts + 1] = utf8(code)
    else
      parts[#parts + 1] = UNESCAPED[letter] or bad_json(stop)
    end
  end
end

local WORDS = { ["true"] = true, ["false"] = false, null = null }

local function json_at(text, at, depth)
  at = find(text, "[^ \t\r\n]", at) or bad_json(at)
  local letter = sub(text, at, at)
  if letter == '"' then return text_at(text, at + 1) end
  if letter ~= "{" and letter ~= "[" then
    local word = match(text, "^%a+", at)
    if word and WORDS[word] ~= nil then return WORDS[word], at + #word end
    word = match(text, "^%-?[%d][%d%.eE%+%-]*", at)
    return tonumber(word) or bad_json(at), at + #word
  end
  if depth >= settings.decode_max_depth then error("Found too many nested data structures", 0) end
  local found, ending, count = {}, letter == "{" and "}" or "]", 0
  at = find(text, "[^ \t\r\n]", at + 1) or bad_json(at)
  if sub(text, at, at) == ending then return found, at + 1 end
  while true do
    local key = count + 1
    if ending == "}" then
      at = find(text, "[^ \t\r\n]", at) or bad_json(at)
      if sub(text, at, at) ~= '"' then bad_json(at) end
      key, at = text_at(text, at + 1)
      at = find(text, "[^ \t\r\n]", at) or bad_json(at)
      if sub(text, at, at) ~= ":" then bad_json(at) end
      at = at + 1
    end
    found[key], at = json_at(text, at, depth + 1)
    count = count + 1
    at = find(text, "[^ \t\r\n]", at) or bad_json(at)
    letter = sub(text, at, at)
    if letter == ending then return found, at + 1 end
    if letter ~= "," then bad_json(at) end
    at = at + 1
  end
end

local cjson = {
  null = null,
  encode = function(value)
    local parts = {}
    to_json(value, parts, 0)
    return concat(parts)
  end,
  decode = function(text)
    if type(text) == "number" then text = tostring(text) end
    if type(text) ~= "string" then error("bad argument #1 to 'decode' (string expected, got " .. type(text) .. ")", 2) end
    if #text >= TEXT_BYTES_MAX then stop_script() end
    local value, at = json_at(text, 1, 0)
    if find(text, "[^ \t\r\n]", at) then bad_json(at) end
    return value
  end,
}

local SWITCHES = { [true] = true, [false] = false, on = true, off = false }

local function checked(name, value)
  if type(DEFAULTS[name]) == "number" then
    value = tonumber(value)
    if value and value >= 1 then return min(floor(value), DEPTH_MAX) end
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

return cjson, function() settings = DEFAULTS end
