-- math.random and math.randomseed. The generator is POSIX's rand48, as in Redis, so a seed gives the same numbers.

local floor, select, tonumber, error = math.floor, select, tonumber, error

local HALF, RANDOM_MAX = 2 ^ 24, 2 ^ 31 - 1
local high, low = 0, 0  -- The 48 bits of the state. A double could not hold their product with the multiplier.

local function set_state(state)
  high, low = floor(state / HALF) % HALF, state % HALF
end

local function whole(value, name, place)
  local number = tonumber(value)
  if not number or number - number ~= 0 then
    error("bad argument #" .. place .. " to '" .. name .. "' (number expected, got " .. type(value) .. ")", 3)
  end
  return (math.modf(number))
end

math.randomseed = function(seed)
  set_state(whole(seed, "randomseed", 1) % 2 ^ 32 * 65536 + 0x330E)
end

math.random = function(...)
  local product = low * 0xECE66D + 11
  high, low = (high * 0xECE66D + low * 0x5DE + floor(product / HALF)) % HALF, product % HALF
  local fraction = (high * 128 + floor(low / 131072)) % RANDOM_MAX / RANDOM_MAX
  local count, least, most = select("#", ...), ...
  if count == 0 then return fraction end
  if count > 2 then error("wrong number of arguments", 2) end
  if count == 1 then least, most = 1, least end
  least, most = whole(least, "random", 1), whole(most, "random", count)
  if least > most then error("bad argument #" .. count .. " to 'random' (interval is empty)", 2) end
  return floor(fraction * (most - least + 1)) + least
end

return set_state
