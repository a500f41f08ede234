"""Geospatial commands: GEOADD, GEOSEARCH and their variants."""

from collections.abc import Iterator
from typing import Final

from quorate.api.arguments import parse_integer
from quorate.api.resp import long_replies, replies
from quorate.api.resp.call import Call, on_key, on_keys, with_optional_target
from quorate.api.resp.command import READ, USUAL_ARGUMENTS_MAX, WRITE, Command
from quorate.api.resp.commands.sorted_sets import parse_score, zadd
from quorate.api.resp.options import INTEGER_MAX, split_clauses
from quorate.api.resp.traits import if_in_place
from quorate.base.errors import CallerError
from quorate.data import slices
from quorate.data.events import stores
from quorate.data.types import geo, sorted_sets
from quorate.data.types.geo import IN_PLACE_ERROR_PREFIX, Hit, Point, Search

_GROUP: Final = "geo"
_METRES_BY_UNIT: Final = {b"m": 1.0, b"km": 1000.0, b"ft": 0.3048, b"mi": 1609.34}
_WITH_OPTIONS: Final = (b"WITHDIST", b"WITHHASH", b"WITHCOORD")
_SEARCH_OPTIONS: Final = {b"COUNT": 1, **dict.fromkeys((b"ANY", b"ASC", b"DESC", *_WITH_OPTIONS), 0)}
"""The options of all searches, each with the number of its values."""
_GEOSEARCH_OPTIONS: Final = {**_SEARCH_OPTIONS, b"FROMMEMBER": 1, b"FROMLONLAT": 2, b"BYRADIUS": 2, b"BYBOX": 3}
_GEORADIUS_STORE_OPTIONS: Final = {**_SEARCH_OPTIONS, b"STORE": 1, b"STOREDIST": 1}
_ENCODED_PER_STEP: Final = 512

Options = dict[bytes, list[bytes]]


def _parse_point(longitude: bytes, latitude: bytes) -> Point:
    point = Point(parse_score(longitude), parse_score(latitude))
    if abs(point.longitude) > geo.LONGITUDE_MAX or abs(point.latitude) > geo.LATITUDE_MAX:
        raise CallerError(f"invalid longitude,latitude pair {point.longitude:f},{point.latitude:f}")
    return point


def _parse_unit_in_metres(text: bytes) -> float:
    if text.lower() not in _METRES_BY_UNIT:
        raise CallerError("unsupported unit provided. please use M, KM, FT, MI")
    return _METRES_BY_UNIT[text.lower()]


def _encode_coordinates(score: float, resp3: bool) -> bytes:
    texts = [(b"%.17f" % coordinate).rstrip(b"0").rstrip(b".") for coordinate in geo.point_of(score)]
    return replies.array([b",%b\r\n" % text if resp3 else replies.bulk(text) for text in texts])


async def geoadd(call: Call, arguments: list[bytes]) -> bytes:
    """GEOADD key [NX | XX] [CH] longitude latitude member …, which is a ZADD with geohashes as scores."""
    at = 2
    while at < len(arguments) and arguments[at].upper() in (b"NX", b"XX", b"CH"):
        at += 1
    if (len(arguments) - at) % 3 or {b"NX", b"XX"} <= {option.upper() for option in arguments[2:at]}:
        raise CallerError("syntax error; use GEOADD key [NX | XX] [CH] longitude latitude member …")

    def pairs() -> Iterator[bytes]:
        for place in range(at, len(arguments), 3):
            yield b"%d" % geo.geohash(_parse_point(arguments[place], arguments[place + 1]))
            yield arguments[place + 2]

    return await zadd(call, arguments[:at] + await slices.collect_in_steps(call, pairs(), _ENCODED_PER_STEP))


async def geopos(call: Call, arguments: list[bytes]) -> bytes:
    def encode(score: float | None) -> bytes:
        return replies.null_array(call.resp3) if score is None else _encode_coordinates(score, call.resp3)

    found = await sorted_sets.scores(call, call.key(arguments[1]), arguments[2:])
    return await long_replies.array(call, found, encode, step=_ENCODED_PER_STEP)


async def geohash(call: Call, arguments: list[bytes]) -> bytes:
    def encode(score: float | None) -> bytes:
        return replies.null(call.resp3) if score is None else replies.bulk(geo.geohash_text(score))

    found = await sorted_sets.scores(call, call.key(arguments[1]), arguments[2:])
    return await long_replies.array(call, found, encode, step=_ENCODED_PER_STEP)


async def geodist(call: Call, arguments: list[bytes]) -> bytes:
    """GEODIST key member member [unit]"""
    if len(arguments) > 5:
        raise CallerError("syntax error; only a unit may follow the two members")
    unit_m = _parse_unit_in_metres(arguments[4]) if len(arguments) == 5 else 1.0
    one, other = await sorted_sets.scores(call, call.key(arguments[1]), arguments[2:4])
    if one is None or other is None:
        return replies.null(call.resp3)
    return replies.bulk(b"%.4f" % (geo.distance(geo.point_of(one), geo.point_of(other)) / unit_m))


def _parse_search(name: str, options: Options) -> tuple[Search, float]:
    """Return the search that the options describe, and its unit in metres."""
    if (b"FROMMEMBER" in options and b"FROMLONLAT" in options) or (b"BYRADIUS" in options and b"BYBOX" in options):
        raise CallerError("syntax error; give exactly one centre and one shape")
    if not options.keys() & {b"FROMMEMBER", b"FROMLONLAT"}:
        raise CallerError(f"exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
    if not options.keys() & {b"BYRADIUS", b"BYBOX"}:
        raise CallerError(f"exactly one of BYRADIUS and BYBOX can be specified for {name}")
    center = options[b"FROMMEMBER"][0] if b"FROMMEMBER" in options else _parse_point(*options[b"FROMLONLAT"])
    *texts, unit = options.get(b"BYBOX") or options[b"BYRADIUS"]
    is_box = b"BYBOX" in options
    names = ("width", "height") if is_box else ("radius",)
    sizes = [parse_score(text, f"need numeric {what}") for text, what in zip(texts, names, strict=True)]
    if min(sizes) < 0:
        raise CallerError(f"{' or '.join(reversed(names))} cannot be negative")
    unit_m = _parse_unit_in_metres(unit)
    count = None
    if b"COUNT" in options:
        count = parse_integer(options[b"COUNT"][0], "COUNT", 1, INTEGER_MAX, beyond="COUNT must be > 0")
    elif b"ANY" in options:
        raise CallerError("the ANY argument requires COUNT argument")
    width, height = (sizes[0] * unit_m, sizes[1] * unit_m) if is_box else (2 * sizes[0] * unit_m, None)
    descending = _last_given_option(options, b"ASC", b"DESC") == b"DESC"
    return Search(center, width, height, descending, count, b"ANY" in options), unit_m


def _last_given_option(options: Options, *names: bytes) -> bytes | None:
    return next((name for name in reversed(options) if name in names), None)


async def _run_search(call: Call, name: bytes, source: bytes, options: Options, target: bytes | None = None) -> bytes:
    """Run a search, and return its members, or store them in `target`."""
    how, unit_m = _parse_search(name.decode(), options)
    extras = [extra for extra in _WITH_OPTIONS if extra in options]
    if target is not None:
        if extras:
            what = "GEOSEARCHSTORE" if name.upper() == b"GEOSEARCHSTORE" else "STORE option in GEORADIUS"
            raise CallerError(f"{what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        scored_in = unit_m if _last_given_option(options, b"STORE", b"STOREDIST") == b"STOREDIST" else None
        return replies.integer(await geo.store(call, call.key(target), call.key(source), how, scored_in))

    def encode(hit: Hit) -> bytes:
        parts = [replies.bulk(hit.member)]
        if b"WITHDIST" in extras:
            parts.append(replies.bulk(b"%.4f" % (hit.distance / unit_m)))
        if b"WITHHASH" in extras:
            parts.append(replies.integer(int(hit.score)))
        if b"WITHCOORD" in extras:
            parts.append(_encode_coordinates(hit.score, call.resp3))
        return replies.array(parts) if extras else parts[0]

    return await long_replies.array(call, await geo.search(call, call.key(source), how), encode, step=_ENCODED_PER_STEP)


async def geosearch(call: Call, arguments: list[bytes]) -> bytes:
    return await _run_search(call, arguments[0], arguments[1], dict(split_clauses(arguments, 2, _GEOSEARCH_OPTIONS)))


async def geosearchstore(call: Call, arguments: list[bytes]) -> bytes:
    options = dict(split_clauses(arguments, 3, {**_GEOSEARCH_OPTIONS, b"STOREDIST": 0}))
    return await _run_search(call, arguments[0], arguments[2], options, arguments[1])


def _georadius_command(name: str, center: bytes, may_store: bool, example: str = "") -> Command:
    """Define a variant of GEORADIUS, which is GEOSEARCH with the centre and radius as positional arguments. `center` is
    the equivalent GEOSEARCH option: FROMLONLAT or FROMMEMBER."""
    start = 4 + _GEOSEARCH_OPTIONS[center]

    def parse(arguments: list[bytes]) -> tuple[Options, bytes | None]:
        options = dict(split_clauses(arguments, start, _GEORADIUS_STORE_OPTIONS if may_store else _SEARCH_OPTIONS))
        store = _last_given_option(options, b"STORE", b"STOREDIST")
        options |= {center: arguments[2 : start - 2], b"BYRADIUS": arguments[start - 2 : start]}
        return options, None if store is None else options[store][0]

    async def run(call: Call, arguments: list[bytes]) -> bytes:
        return await _run_search(call, arguments[0], arguments[1], *parse(arguments))

    summary = "Members within a radius"
    if not may_store:
        return on_key(name, run, start, USUAL_ARGUMENTS_MAX, summary, READ, _GROUP)
    return with_optional_target(
        name,
        run,
        start,
        summary,
        _GROUP,
        lambda arguments: parse(arguments)[1],
        consensus=if_in_place(IN_PLACE_ERROR_PREFIX),
        events=stores("z", b"georadiusstore"),
        example=example,
    )


COMMANDS = [
    on_key(
        "geoadd",
        geoadd,
        5,
        USUAL_ARGUMENTS_MAX,
        "Add members with their positions",
        WRITE,
        _GROUP,
        grows=True,
        is_one_put=True,
        example="$geo 2 2 n",
    ),
    on_key("geopos", geopos, 2, USUAL_ARGUMENTS_MAX, "The positions of members", READ, _GROUP, example="$geo m"),
    on_key("geohash", geohash, 2, USUAL_ARGUMENTS_MAX, "The geohashes of members", READ, _GROUP, example="$geo m"),
    on_key("geodist", geodist, 4, USUAL_ARGUMENTS_MAX, "The distance between two members", READ, _GROUP),
    on_key("geosearch", geosearch, 7, USUAL_ARGUMENTS_MAX, "Members within a circle or box", READ, _GROUP),
    on_keys(
        "geosearchstore",
        geosearchstore,
        8,
        USUAL_ARGUMENTS_MAX,
        "Store the result of GEOSEARCH",
        WRITE,
        _GROUP,
        (1, 2, 1),
        sources=slice(1, None),
        consensus=if_in_place(IN_PLACE_ERROR_PREFIX),
        events=stores("z", b"geosearchstore"),
        grows=True,
        example="$to $geo FROMMEMBER m BYRADIUS 1 km",
    ),
    _georadius_command("georadius", b"FROMLONLAT", may_store=True, example="$geo 1 1 1 km STORE $to"),
    _georadius_command("georadius_ro", b"FROMLONLAT", may_store=False),
    _georadius_command("georadiusbymember", b"FROMMEMBER", may_store=True, example="$geo m 1 km STORE $to"),
    _georadius_command("georadiusbymember_ro", b"FROMMEMBER", may_store=False),
]
