"""Commands on whole strings, and on ranges within them."""

COMMANDS = """
GET key
GET key
GET key
SET key value
SET key value
SET key value
SET key value EX lifetime
SET key value PX lifetime_ms
SET key value EXAT unix
SET key value PXAT unix_ms
SET key value KEEPTTL
SET key value GET
SET key value GET KEEPTTL
SET key value EX past
SET key value EX junk
SET key value EX lifetime PX lifetime_ms
SET key value junk
SET key
MGET key+
MGET
MSET key value
MSET key value key value
MSET key value key value key value
MSET key value key
GETSET key value
GETDEL key
GETEX key
GETEX key EX lifetime
GETEX key PX lifetime_ms
GETEX key EXAT unix
GETEX key PERSIST
GETEX key junk
SETEX key lifetime value
SETEX key past value
SETEX key junk value
PSETEX key lifetime_ms value
PSETEX key past value
APPEND key value
APPEND key value
APPEND key
GETRANGE key index index
GETRANGE key index index
GETRANGE key junk index
SUBSTR key index index
SETRANGE key index value
SETRANGE key index value
SETRANGE key junk value
SETRANGE key 9999999999 value
STRLEN key
STRLEN key key
"""
