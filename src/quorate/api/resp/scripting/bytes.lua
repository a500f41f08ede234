-- Numbers as bytes, most significant first. Lua 5.1 has only doubles and no bit operations, so this uses arithmetic.

local floor, ceil, frexp, ldexp, huge = math.floor, math.ceil, math.frexp, math.ldexp, math.huge
local byte, char, unpack = string.byte, string.char, unpack

local EXPONENT_BITS = { [4] = 8, [8] = 11 }
local bytes = {}

-- Two's complement. Bytes that do not fit are dropped.
function bytes.of_integer(number, size)
  if number ~= number or number == huge or number == -huge then number = 0 end
  number = number < 0 and ceil(number) or floor(number)
  local digits = {}
  for place = size, 1, -1 do
    digits[place] = number % 256
    number = floor(number / 256)
  end
  return char(unpack(digits))
end

function bytes.to_integer(text, at, size, signed)
  local number = byte(text, at)
  if signed and number > 127 then number = number - 256 end
  for place = at + 1, at + size - 1 do
    number = number * 256 + byte(text, place)
  end
  return number
end

local function nearest_even(number)
  local below = floor(number)
  local rest = number - below
  return (rest > 0.5 or (rest == 0.5 and below % 2 == 1)) and below + 1 or below
end

-- IEEE 754, in 4 or 8 bytes.
function bytes.of_float(number, size)
  local exponent_bits = EXPONENT_BITS[size]
  local fraction_bits, special = 8 * size - 1 - exponent_bits, 2 ^ exponent_bits - 1
  local bias, one = (special - 1) / 2, 2 ^ fraction_bits
  local negative = number < 0 or 1 / number < 0
  local exponent, fraction = 0, 0
  if negative then number = -number end
  if number ~= number then
    exponent, fraction = special, one / 2
  elseif number == huge then
    exponent = special
  elseif number > 0 then
    local _, power = frexp(number)
    exponent = power - 1 + bias
    if exponent < 1 then exponent = 1 end
    fraction = nearest_even(ldexp(number, fraction_bits + bias - exponent))
    exponent, fraction = exponent - 1 + floor(fraction / one), fraction % one
    if exponent >= special then exponent, fraction = special, 0 end
  end
  -- The first two bytes hold the sign, the exponent and the start of the fraction.
  local rest = 256 ^ (size - 2)
  local head = (negative and 32768 or 0) + exponent * 2 ^ (15 - exponent_bits) + floor(fraction / rest)
  return bytes.of_integer(head, 2) .. bytes.of_integer(fraction % rest, size - 2)
end

function bytes.to_float(text, at, size)
  local exponent_bits = EXPONENT_BITS[size]
  local fraction_bits, special = 8 * size - 1 - exponent_bits, 2 ^ exponent_bits - 1
  local head, unit = bytes.to_integer(text, at, 2), 2 ^ (15 - exponent_bits)
  local sign, exponent = head > 32767 and -1 or 1, floor(head % 32768 / unit)
  local fraction = head % unit * 256 ^ (size - 2) + bytes.to_integer(text, at + 2, size - 2)
  if exponent == special then return fraction == 0 and sign * huge or 0 / 0 end
  if exponent > 0 then fraction = fraction + 2 ^ fraction_bits else exponent = 1 end
  return sign * ldexp(fraction, exponent - (special - 1) / 2 - fraction_bits)
end

return bytes
