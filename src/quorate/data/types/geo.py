"""Geospatial indexes. As in Redis, one is a sorted set whose scores are 52-bit geohashes.

A geohash interleaves the bits of a longitude and a latitude. So each square of a grid is one range of scores, and a
search reads only the few squares that cover its area.
"""

from functools import partial
from heapq import heappop, heappush, heappushpop
from math import asin, cos, degrees, floor, isfinite, radians, sin, sqrt
from typing import Final, NamedTuple, cast

from quorate.base.errors import CallerError
from quorate.data import paged_reads, slices
from quorate.data.keys import Key, require_no_conflicts
from quorate.data.session import Session
from quorate.data.transactions.runner import atomically_if_possible
from quorate.data.types import elements, sorted_sets
from quorate.data.types.sorted_sets import as_sorted_set
from quorate.values.collections.members import Members
from quorate.values.collections.sorted_sets import Entry, RangeBound
from quorate.values.elements.elements import SORTED_SET, value_of

LONGITUDE_MAX: Final = 180.0
LATITUDE_MAX: Final = 85.05112878
"""The limit of the Web Mercator projection."""
_EARTH_RADIUS_M: Final = 6372797.560856
_COORDINATE_BITS: Final = 26
"""The precision of each coordinate in a geohash."""
_BASE_32: Final = b"0123456789bcdefghjkmnpqrstuvwxyz"
_DISTANCES_PER_STEP: Final = 512
_SPLIT_MEMBERS_MIN: Final = 32
"""A search with a limit splits a square if it has more members than both this number and the limit."""
_SQUARES_PER_STEP: Final = 16
IN_PLACE_ERROR_PREFIX: Final = "storing a search in its own source needs"


class Point(NamedTuple):
    longitude: float
    latitude: float


class Search(NamedTuple):
    """A search in a circle or a box. Sizes are in metres."""

    center: Point | bytes
    """A point, or the member whose position is the centre."""
    width: float
    """The diameter, for a circle."""
    height: float | None = None
    """The height of a box. None for a circle."""
    descending: bool = False
    limit: int | None = None
    stops_early: bool = False
    """The option ANY: return the first `limit` members that are found, and not the nearest."""


class Hit(NamedTuple):
    distance: float
    member: bytes
    score: float


def geohash(point: Point, latitude_max: float = LATITUDE_MAX) -> int:
    return _interleave_bits(_grid_index(point.longitude, LONGITUDE_MAX), _grid_index(point.latitude, latitude_max))


def point_of(score: float) -> Point:
    """Return the centre of the square that a geohash stands for."""
    bits = f"{int(score) % (1 << 64) if isfinite(score) else 0:064b}"
    return Point(_cell_centre(int(bits[::2], 2), LONGITUDE_MAX), _cell_centre(int(bits[1::2], 2), LATITUDE_MAX))


def geohash_text(score: float) -> bytes:
    """Return the standard geohash of 11 characters. Unlike a score, it spans all latitudes. Its last character is
    always 0."""
    bits = geohash(point_of(score), 90.0)
    return bytes([_BASE_32[bits >> shift & 31] for shift in range(2 * _COORDINATE_BITS - 5, 0, -5)]) + b"0"


def distance(one: Point, other: Point) -> float:
    """Return the distance in metres on a sphere, by the haversine formula."""
    first, second = radians(one.latitude), radians(other.latitude)
    across, along = sin((second - first) / 2), sin((radians(other.longitude) - radians(one.longitude)) / 2)
    return 2 * _EARTH_RADIUS_M * asin(min(1.0, sqrt(across * across + cos(first) * cos(second) * along * along)))


def _grid_index(coordinate: float, most: float) -> int:
    return floor((coordinate + most) / (2 * most) * (1 << _COORDINATE_BITS))


def _cell_centre(index: int, most: float) -> float:
    low, high = [-most + edge / (1 << _COORDINATE_BITS) * (2 * most) for edge in (index, index + 1)]
    return min(most, (low + high) / 2)


def _interleave_bits(column: int, row: int) -> int:
    return int(f"{column:b}", 4) << 1 | int(f"{row:b}", 4)


def _score_ranges_for_box(center: Point, width: float, height: float) -> list[tuple[int, int]]:
    """Return ranges of scores that cover a box. They come from at most four columns and four rows of a grid."""
    tall = min(180.0, degrees(height / 2 / _EARTH_RADIUS_M))
    south, north = max(-LATITUDE_MAX, center.latitude - tall), min(LATITUDE_MAX, center.latitude + tall)
    ratio = sin(min(width / 4 / _EARTH_RADIUS_M, radians(90))) / cos(radians(max(-south, north)))
    wide = degrees(2 * asin(min(1.0, ratio)))
    left, right = (
        _grid_index(center.longitude - wide, LONGITUDE_MAX) - 1,
        _grid_index(center.longitude + wide, LONGITUDE_MAX) + 1,
    )
    bottom, top = max(0, _grid_index(south, LATITUDE_MAX) - 1), _grid_index(north, LATITUDE_MAX) + 1
    shift = (max(right - left, top - bottom) // 3).bit_length()
    last = 1 << _COORDINATE_BITS - shift
    columns = [column % last for column in range(left >> shift, (right >> shift) + 1)]
    columns += [last] * (0 in columns)  # Longitude 180 has a column of its own.
    squares = {
        _interleave_bits(column, row) for column in columns for row in range(bottom >> shift, (top >> shift) + 1)
    }
    return [(square << 2 * shift, square + 1 << 2 * shift) for square in sorted(squares)]


def _hits(how: Search, center: Point, entries: list[Entry]) -> list[Hit]:
    """Return those of `entries` that lie in the searched area, each with its distance from `center`."""
    hits = []
    for score, member in entries:
        point = point_of(score)
        away = distance(center, point)
        if how.height is None:
            is_inside = 2 * away <= how.width
        else:
            corner = Point(center.longitude, point.latitude)
            is_inside = 2 * distance(center, corner) <= how.height and 2 * distance(corner, point) <= how.width
        if is_inside:
            hits.append(Hit(away, member, score))
    return hits


async def search(session: Session, key: Key, how: Search) -> list[Hit]:
    """Return the members in an area, ordered by their distance from its centre."""
    members, center = await elements.open_members(session, key, SORTED_SET), how.center
    if not members:
        return []
    if isinstance(center, bytes):
        (found,) = await elements.look_up_members_in(session, members, [SORTED_SET + center])
        if not found:
            raise CallerError("could not decode requested zset member")
        center = point_of(cast(float, value_of(found)))
    ranges = _score_ranges_for_box(center, how.width, how.width if how.height is None else how.height)
    find = _read_squares if how.limit is None or how.stops_early else _read_best_squares
    hits = await slices.sort_in_steps(session, await find(session, members, how, center, ranges))
    return (hits[::-1] if how.descending else hits)[: how.limit]


def _score_range(low: int, high: int, limit: int = -1) -> sorted_sets.Between:
    return sorted_sets.Between(RangeBound(float(low), after=False), RangeBound(float(high), after=False), limit=limit)


async def _read_squares(
    session: Session, members: Members, how: Search, center: Point, ranges: list[tuple[int, int]]
) -> list[Hit]:
    """Return all hits in these squares. With the option ANY, stop as soon as there are enough."""
    hits: list[Hit] = []
    count = how.limit if how.stops_early and how.limit is not None else -1
    squares = [_score_range(low, high, count) for low, high in reversed(ranges)]
    while squares and not 0 <= count <= len(hits):
        square = squares.pop()
        entries = await sorted_sets.read_range_of_open(session, members, square)
        if len(entries) == square.limit > 0:
            squares.append(square._replace(offset=square.offset + square.limit, limit=2 * square.limit))
        if len(entries) > _DISTANCES_PER_STEP // 4:
            await session.pause()
        for part in await slices.convert_slices(session, entries, partial(_hits, how, center), _DISTANCES_PER_STEP):
            hits += part
    return hits


async def _read_best_squares(
    session: Session, members: Members, how: Search, center: Point, ranges: list[tuple[int, int]]
) -> list[Hit]:
    """Find the `how.limit` nearest members (with DESC, the farthest) by a best-first search of the quadtree. The result
    may include further hits."""
    assert how.limit is not None
    hits, scores, visited = list[Hit](), as_sorted_set(members), 0
    # A heap of squares, ordered by the lowest cost that a member of each could have. A member's cost is its distance,
    # negated for DESC.
    queue: list[tuple[float, int, int]] = []
    best: list[float] = []  # The lowest costs so far, negated, so that the heap begins with the highest.
    while True:
        for low, high in ranges:
            nearest, farthest = _distance_bounds(center, low, high)
            if 2 * nearest <= how.width + (how.height or 0):
                heappush(queue, (-farthest if how.descending else nearest, low, high))
        if not queue or (len(best) == how.limit and queue[0][0] > -best[0]):
            return hits
        _, low, high = heappop(queue)
        size = len(await paged_reads.read_fetching_pages(session.store, partial(_score_range(low, high).span, scores)))
        ranges, quarter, visited = [], (high - low) // 4, visited + 1
        if quarter and size > max(_SPLIT_MEMBERS_MIN, how.limit):
            ranges = [(start, start + quarter) for start in range(low, high, quarter)]
        elif size:
            for hit in await _read_squares(session, members, how, center, [(low, high)]):
                hits.append(hit)
                keep = heappush if len(best) < how.limit else heappushpop
                keep(best, hit.distance if how.descending else -hit.distance)
        if visited % _SQUARES_PER_STEP == 0:
            await session.pause()


def _distance_bounds(center: Point, low: int, high: int) -> tuple[float, float]:
    """Return a lower and an upper bound for the distance from `center` to any point of a square."""
    (west, south), (east, north) = point_of(low), point_of(high - 1)
    middle = Point((west + east) / 2, (south + north) / 2)
    # Bound the square's radius by a path from its middle along a parallel, and then along a meridian. No direct route
    # is longer. The extra metre covers rounding errors.
    radius = 1 + _EARTH_RADIUS_M * radians((east - west) * cos(radians(middle.latitude)) + north - south) / 2
    away = distance(center, middle)
    return away - radius, away + radius


async def store(session: Session, target: Key, source: Key, how: Search, unit_m: float | None) -> int:
    """Replace the target by the result of a search, and return its size. With a unit, the scores are distances."""
    if target == source:
        require_no_conflicts(session.store, [target], IN_PLACE_ERROR_PREFIX)

    def entries(hits: list[Hit]) -> list[Entry]:
        return [(hit.score if unit_m is None else hit.distance / unit_m, hit.member) for hit in hits]

    async def body(inside: Session) -> int:
        hits = await search(inside, source, how)
        return await sorted_sets.replace(inside, target, await slices.map_in_steps(inside, hits, entries))

    return await atomically_if_possible(session, [target, source], body)
