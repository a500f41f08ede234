"""Commands with a condition, and moves. Those on several keys need `conflicts=none` buckets.

GT and LT compare with times that do not depend on when the command arrives.
"""

COMMANDS = """
SET key value NX
SET key value XX
SET key value NX EX lifetime
SET key value PX lifetime_ms XX
SET key value NX GET
SET key value XX GET
SET key value XX GET KEEPTTL
SET key value NX KEEPTTL
SET key value XX KEEPTTL
SET key value NX XX
SET key value NX EX past
SETNX key value
SETNX key value
SETNX key
MSETNX key value
EXPIRE key lifetime NX
EXPIRE key lifetime XX
EXPIRE key lifetime NX GT
EXPIRE key lifetime GT LT
EXPIRE key lifetime junk
EXPIRE key past XX
EXPIRE key past NX
EXPIRE key past GT
EXPIRE key past LT
EXPIREAT key unix GT
EXPIREAT key unix LT
EXPIREAT key unix GT XX
PEXPIREAT key unix_ms NX
PEXPIREAT key unix_ms GT
PEXPIREAT key unix_ms LT XX
"""
CONDITIONAL = """
MSETNX key value key value
MSETNX key value key
RENAME key key
RENAME key key
RENAME key
RENAMENX key key
SMOVE key key member
SMOVE key key member
SMOVE key key
"""
REDIS_8 = """
SET key value
SET key value IFEQ value
SET key value IFNE value GET
DELEX key
DELEX key IFEQ value
DELEX key IFNE value
DIGEST key
"""
