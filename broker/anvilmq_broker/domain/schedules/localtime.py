"""Look up time zones and the periods during which their UTC offset is constant.

Zone data comes from the system's IANA database, with the tzdata package as a fallback. The
machine's local zone is never used. Zones are cached, so the process must restart to see an update
to a zone that it has already loaded.
"""

import difflib
from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

DAY_S: Final = 86_400
EPOCH_ORDINAL: Final = date(1970, 1, 1).toordinal()
LAST_DAY: Final = date.max.toordinal() - EPOCH_ORDINAL
DEFAULT_ZONE: Final = "Etc/UTC"

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_SAMPLE_INTERVAL_S: Final = 3 * DAY_S
_LAST_SAMPLE_S: Final = (date.max.toordinal() - 2 - EPOCH_ORDINAL) * DAY_S
"""Later times overflow `datetime` east of Greenwich. No zone changes its offset late in 9999."""
_MAX_NAME_LENGTH: Final = 64
_LONGEST_ABBREVIATION: Final = 5
_NOT_ZONES: Final = frozenset({"localtime", "Factory"})
"""Files in some zone databases that are not real zones: the local zone and a placeholder."""


class UnknownZone(ValueError):
    """The name is not an IANA time zone. `nearest` is a similar valid name, or an empty string."""

    def __init__(self, name: str, nearest: str) -> None:
        super().__init__(name)
        self.nearest = nearest


def get_zone(name: str) -> ZoneInfo:
    """Return the zone with this IANA name, or UTC if the name is empty. Raise UnknownZone if it
    does not exist.
    """
    name = name or DEFAULT_ZONE
    # ZoneInfo alone would also accept "posixrules", "right/UTC" and, on some systems, names in the
    # wrong case.
    if name not in _names():
        raise UnknownZone(name, _nearest(name))
    return _zone(name)


def has_data() -> bool:
    """Check that time zone data is installed by looking up a known daylight saving offset."""
    try:
        berlin = ZoneInfo.no_cache("Europe/Berlin")
    except ZoneInfoNotFoundError, ValueError:
        return False
    return datetime(2020, 7, 1, tzinfo=berlin).utcoffset() == timedelta(hours=2)


def refresh_zone_names() -> None:
    """Clear the cached list of zone names, so that newly installed zones are found."""
    _names.cache_clear()


def to_local(at_ms: int, zone: ZoneInfo) -> datetime:
    """Convert Unix milliseconds to an aware datetime in `zone`."""
    return (_EPOCH + timedelta(milliseconds=at_ms)).astimezone(zone)


def date_of(day: int) -> date:
    """Convert days since 1970-01-01 to a date."""
    return date.fromordinal(EPOCH_ORDINAL + day)


def day_number(local_date: date) -> int:
    """Convert a date to days since 1970-01-01."""
    return local_date.toordinal() - EPOCH_ORDINAL


def offset_at(zone_name: str, at_s: int) -> int:
    """Return a zone's UTC offset at a Unix time, both in seconds."""
    return _offset_s(get_zone(zone_name), at_s)


def offset_periods(zone_name: str, start_s: int, end_s: int) -> Iterator[tuple[int, int, int]]:
    """Yield (start, end, UTC offset) for the periods that cover [start_s, end_s), all in seconds.

    Periods are also split at year boundaries, so adjacent periods can have the same offset.
    """
    for year in range(_year(start_s), _year(end_s - 1) + 1):
        for start, end, offset in _periods_in_year(zone_name, year):
            if start < end_s and end > start_s:
                yield max(start, start_s), min(end, end_s), offset


@lru_cache(maxsize=1)
def _names() -> frozenset[str]:
    # This is cached because listing the zones opens every file in the database.
    return frozenset(available_timezones()) - _NOT_ZONES


@lru_cache(maxsize=512)
def _zone(name: str) -> ZoneInfo:
    return ZoneInfo(name)


def _nearest(name: str) -> str:
    """Suggest a zone with a similar name or city, or return an empty string."""
    if len(name) > _MAX_NAME_LENGTH:
        return ""
    normalized = name.replace(" ", "_").casefold()
    by_name = {zone.casefold(): zone for zone in sorted(_names())}
    if normalized in by_name:
        return by_name[normalized]
    if len(name) <= _LONGEST_ABBREVIATION:
        # Do not guess from abbreviations. CEST resembles EST and WEST resembles Brazil/West, but
        # they are hours apart.
        return ""
    # Suggest only geographic names. Etc/GMT+10 resembles GMT+10 but has the opposite sign.
    by_name = {
        folded: zone
        for folded, zone in by_name.items()
        if "/" in zone and not zone.startswith("Etc/")
    }
    by_city = {zone.rpartition("/")[2]: by_name[zone] for zone in by_name}
    if normalized in by_city:
        return by_city[normalized]
    for names, cutoff in ((by_name, 0.9), (by_city, 0.8)):
        if matches := difflib.get_close_matches(normalized, names, n=1, cutoff=cutoff):
            return names[matches[0]]
    return ""


def _year(at_s: int) -> int:
    """Return the UTC year of a Unix time, capped at 9999."""
    return date.fromordinal(min(EPOCH_ORDINAL + at_s // DAY_S, date.max.toordinal())).year


@lru_cache(maxsize=4096)
def _periods_in_year(zone_name: str, year: int) -> tuple[tuple[int, int, int], ...]:
    """Split a UTC year into periods. Sampling every third day is enough, as no zone has changed
    twice in six days.
    """
    zone = get_zone(zone_name)
    begin = (date(year, 1, 1).toordinal() - EPOCH_ORDINAL) * DAY_S
    end = (date(year, 12, 31).toordinal() + 1 - EPOCH_ORDINAL) * DAY_S
    offset = _offset_s(zone, begin)
    periods: list[tuple[int, int, int]] = []
    for low in range(begin, end, _SAMPLE_INTERVAL_S):
        high = min(low + _SAMPLE_INTERVAL_S, end)
        if _offset_s(zone, high) != offset:
            change = _change_between(zone, low, high)
            periods.append((begin, change, offset))
            begin, offset = change, _offset_s(zone, high)
    if begin < end:
        periods.append((begin, end, offset))
    return tuple(periods)


def _change_between(zone: ZoneInfo, low: int, high: int) -> int:
    old = _offset_s(zone, low)
    while high - low > 1:
        middle = (low + high) // 2
        low, high = (middle, high) if _offset_s(zone, middle) == old else (low, middle)
    return high


def _offset_s(zone: ZoneInfo, at_s: int) -> int:
    offset = (_EPOCH + timedelta(seconds=min(at_s, _LAST_SAMPLE_S))).astimezone(zone).utcoffset()
    assert offset is not None
    return offset.days * DAY_S + offset.seconds
