"""Conversion of the time that a template's run is for."""

from typing import Final

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.schedules import localtime
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.errors import Rejected
from anvilmq_proto.v1 import flow_service_pb2

_MAX_TIME_MS: Final = limits.MAX_INSTANT_MS - localtime.DAY_S * 1_000
"""A later time has no date east of Greenwich."""
_MAX_ZONE_BYTES: Final = 256


def parse_run_time(at_ms: int) -> int:
    """Validate and return the time that a run is for, in epoch milliseconds. 0 means unset."""
    return validate.number(at_ms, "run_time_ms", 0, _MAX_TIME_MS)


def parse_time_zone(name: str) -> str:
    """Validate the time zone of a run."""
    try:
        localtime.get_zone(validate.plain_text(name, "time_zone", _MAX_ZONE_BYTES))
    except localtime.UnknownZone as error:
        example = error.nearest or "Europe/Berlin"
        message = f"time_zone: unknown time zone {name!r}; use an IANA name, such as {example}"
        raise Rejected(Rejection("TIME_ZONE_UNKNOWN", message, "time_zone")) from None
    return name


def run_time_message(at_ms: int, time_zone: str) -> flow_service_pb2.RunTime | None:
    """Convert the time that a run is for. Return None if it has none, so that `at_ms` is 0."""
    if not at_ms:
        return None
    return flow_service_pb2.RunTime(
        at_ms=at_ms, time_zone=time_zone, date=_local_date(at_ms, time_zone)
    )


def _local_date(at_ms: int, time_zone: str) -> str:
    """Return an instant's ISO date in a time zone, or "" if the zone is missing or unknown."""
    if not time_zone:
        return ""
    try:
        return localtime.to_local(at_ms, localtime.get_zone(time_zone)).date().isoformat()
    except localtime.UnknownZone:
        return ""  # An update of the time zone database has removed it.
