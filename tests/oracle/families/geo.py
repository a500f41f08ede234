"""Geospatial indexes. They use separate keys, because the scores of other sorted sets are not valid positions."""

from typing import Any

from tests.oracle.comparisons import in_any_order, same_count_and_types
from tests.oracle.words import one_of


def _coordinate_near(*centers: float, most: float) -> Any:
    """Return a placeholder for a coordinate near one of `centers`. Positions differ in their last digits, so that no
    two members are equally far from a third point."""
    return lambda random: b"%.6f" % max(-most, min(most, random.choice(centers) + random.gauss(0, 1) ** 3))


WORDS = {
    "map": one_of("{M}1", "{M}1", "{M}1", "{M}2", "carts:map"),
    "town": one_of(*"abcdefgh"),
    "longitude": _coordinate_near(11, 11, 11, 0, most=179.9),
    "latitude": _coordinate_near(48, 48, 48, 0, most=85),
    "reach": one_of(0, 0.5, 30, 200, 1000, 9000),
    "unit": one_of("km", "km", "KM", "m", "mi", "ft"),
    "order": one_of("ASC", "DESC"),
    "few": one_of(1, 2, 5),
}
COMMANDS = """
GEOADD map longitude latitude town
GEOADD map longitude latitude town longitude latitude town longitude latitude town
GEOADD map longitude latitude town longitude latitude town longitude latitude town
GEOADD map NX longitude latitude town
GEOADD map XX CH longitude latitude town
GEOADD map NX XX longitude latitude town
GEOADD map longitude 86 town
GEOADD map longitude X town
GEOADD map longitude latitude town longitude
GEOPOS map town+
GEOPOS map
GEOHASH map town+
GEODIST map town town
GEODIST map town town unit
GEODIST map town town YARDS
GEOSEARCH map FROMLONLAT longitude latitude BYRADIUS reach unit order WITHDIST WITHHASH WITHCOORD
GEOSEARCH map FROMMEMBER town BYBOX reach reach unit order WITHCOORD
GEOSEARCH map BYRADIUS reach unit COUNT few FROMMEMBER town
GEOSEARCH map FROMLONLAT longitude latitude BYBOX reach -1 unit
GEOSEARCH map FROMLONLAT longitude latitude BYRADIUS X unit
GEOSEARCH map FROMLONLAT longitude latitude BYRADIUS reach unit ANY
GEOSEARCH map FROMLONLAT longitude latitude BYRADIUS reach unit COUNT 0
GEOSEARCH map FROMLONLAT longitude latitude ASC WITHDIST
GEOSEARCH map BYRADIUS reach unit ASC WITHDIST
GEOSEARCHSTORE {M}2 {M}1 FROMLONLAT longitude latitude BYRADIUS reach unit order COUNT few
GEOSEARCHSTORE {D}1 map FROMLONLAT longitude latitude BYBOX reach reach unit STOREDIST
GEOSEARCHSTORE {D}1 map FROMLONLAT longitude latitude BYRADIUS reach unit WITHDIST
GEORADIUS map longitude latitude reach unit WITHDIST
GEORADIUS {M}1 longitude latitude reach unit STORE {M}2
GEORADIUS map longitude latitude reach unit STOREDIST {D}1
GEORADIUS map longitude latitude reach unit WITHHASH STORE {D}1
GEORADIUS_RO map longitude latitude reach unit COUNT few ANY
GEORADIUS_RO map longitude latitude reach unit STORE {D}1
GEORADIUSBYMEMBER map town reach unit order COUNT few WITHHASH
GEORADIUSBYMEMBER_RO map town reach unit
ZRANGE {D}1 0 -1
"""
CONDITIONAL = """
GEOSEARCHSTORE map map FROMLONLAT longitude latitude BYRADIUS reach unit
"""
COMPARED = {"GEORADIUS": in_any_order, "GEORADIUS_RO": same_count_and_types, "GEORADIUSBYMEMBER_RO": in_any_order}
