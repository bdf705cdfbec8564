"""Converts and describes the time that a run is for."""

from collections.abc import Iterable
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

from anvilmq_proto.v1.flow_service_pb2 import FlowSummary, RunTime

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class InvalidOption(ValueError):
    """The argument that is named by `option` is invalid."""

    def __init__(self, option: str, problem: str) -> None:
        super().__init__(f"{option}: {problem}")
        self.option = option
        self.problem = problem


def empty_range(start: date, end: date) -> InvalidOption:
    """Return the error for a range whose `end` is not after its start."""
    problem = f"is exclusive and must be later than {start.isoformat()}, got {end.isoformat()}"
    if start == end and not isinstance(end, datetime) and end < date.max:
        next_day = end + timedelta(days=1)
        problem += f"; to select that day, use {next_day.isoformat()}"
    return InvalidOption("end", problem)


def to_request_ms(at: date | None, time_zone: str) -> int:
    """Return the `run_time_ms` of a request, which is 0 for the current time.

    Raises:
        InvalidOption: The option `at` or `time_zone` is invalid.
    """
    if at is None:
        return 0
    if not isinstance(at, date):
        raise InvalidOption("at", f"must be a date or a datetime, got {type(at).__name__}")
    try:
        _zone("time_zone", time_zone)  # This only checks that the zone exists.
    except InvalidOption:
        # The lookup fails if the name is wrong, or if this machine has no time zone data at all.
        # Report only a wrong name here. Missing data is harmless if `at` has a UTC offset, and
        # otherwise `to_ms` reports it.
        if available_timezones():
            problem = f"unknown time zone {time_zone!r}; use an IANA name, such as Europe/Berlin"
            raise InvalidOption("time_zone", problem) from None
    at_ms = to_ms("at", at, time_zone)
    if at_ms <= 0:
        raise InvalidOption("at", f"must be after 1970-01-01T00:00:00Z, got {at.isoformat()}")
    return at_ms


def local_time(run_time: RunTime) -> datetime:
    """Return a run's time in its zone, or in UTC if that zone is not known here."""
    try:
        zone = _zone("time_zone", run_time.time_zone)
    except InvalidOption:
        zone = UTC
    return (_EPOCH + timedelta(milliseconds=run_time.at_ms)).astimezone(zone)


def describe(run_time: RunTime) -> str:
    """Return text such as "2030-12-24 02:00:00 Europe/Berlin", or "" without a run time."""
    if not run_time.at_ms:
        return ""
    local = local_time(run_time)
    return f"{local:%Y-%m-%d %H:%M:%S} {local.tzinfo}"


def by_flow(flows: Iterable[FlowSummary]) -> dict[str, str]:
    """Describe the time of each flow, by its ID."""
    return {flow.flow_id: describe(flow.run_time) for flow in flows}


def to_ms(option: str, moment: date, zone_name: str) -> int:
    """Convert a date or a datetime to Unix milliseconds.

    A date, or a time without an offset, is read in the zone `zone_name`.

    Raises:
        InvalidOption: The zone is unknown, or a clock change makes the time ambiguous. The error
            names `option`.
    """
    if not isinstance(moment, datetime):
        # If a clock change skips or repeats midnight, this still resolves to the first moment of
        # the day.
        return unix_ms(datetime.combine(moment, time.min, _zone(option, zone_name)))
    if moment.tzinfo is not None:
        return unix_ms(moment)
    local = moment.replace(tzinfo=_zone(option, zone_name))
    # The two folds have different offsets only for a time that a clock change skips or repeats.
    if local.replace(fold=0).utcoffset() != local.replace(fold=1).utcoffset():
        raise InvalidOption(
            option,
            f"a clock change in {zone_name} skips or repeats {moment.isoformat()}; "
            f"add a UTC offset, as in {local.isoformat()}",
        )
    return unix_ms(local)


def _zone(option: str, name: str) -> tzinfo:
    """Return the named IANA time zone, or UTC for "".

    Raises:
        InvalidOption: This machine has no data for the zone. The error blames the argument that
            `option` names.
    """
    if name in {"", "UTC", "Etc/UTC"}:
        return UTC
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise InvalidOption(
            option,
            f"this machine has no data for {name}; run `pip install tzdata` or give a time with a UTC offset",
        ) from error


def unix_ms(moment: datetime) -> int:
    """Convert a datetime that has a UTC offset to Unix milliseconds."""
    return round((moment - _EPOCH) / timedelta(milliseconds=1))
