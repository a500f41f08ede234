"""HyperLogLogs. They use separate keys, because in Redis they are strings, which GET shows and SET replaces."""

from tests.oracle.words import one_of

WORDS = {
    "sketch": one_of("{p}1", "{p}2", "{p}3"),
    "element": one_of("", *range(5_000), "a longer element, whose hash has more than one round"),
    "string": one_of("{p}text"),
}
COMMANDS = """
PFADD sketch element+
PFADD sketch element+ element+ element+ element+ element+ element+ element+ element+ element+ element+
PFADD sketch element+ element+ element+ element+ element+ element+ element+ element+ element+ element+
PFADD sketch
PFCOUNT sketch
PFCOUNT sketch+
PFMERGE sketch sketch
PFMERGE sketch sketch sketch
PFMERGE sketch
TYPE sketch
DEL sketch
SET string value
PFADD string element
PFCOUNT string
PFCOUNT sketch string
"""
