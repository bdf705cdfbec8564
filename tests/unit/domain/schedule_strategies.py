"""Hypothesis strategies for schedules, biased toward daylight saving transitions."""

from hypothesis import strategies as st

from anvilmq_broker.domain.schedules import cron
from tests.unit.domain import schedule_oracle


def _lists(*parts: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    return st.lists(st.one_of(*parts), min_size=1, max_size=3).map(",".join)


def _span(low: int, high: int) -> st.SearchStrategy[str]:
    # Sampling from a list takes one draw, which is faster than composing the range from three.
    plain = [f"{first}-{last}" for first in range(low, high + 1) for last in range(first, high + 1)]
    return st.sampled_from(plain) | st.sampled_from(
        [f"{span}/{step}" for span in plain for step in range(1, 14)]
    )


def _number(low: int, high: int) -> st.SearchStrategy[str]:
    return st.sampled_from([str(value) for value in range(low, high + 1)])


MINUTES = st.one_of(
    st.sampled_from(
        ["0", "30", "52", "*", "*/7", "*/20", "*/30", "*/60", "?", "0,30", "5/20", "15-45/10"]
    ),
    _lists(_number(0, 59), _span(0, 59), st.just("*/15")),
)
HOURS = st.one_of(
    st.sampled_from(
        [
            "*",
            "*/1",
            "*/2",
            "*/3",
            "?",
            "*,5",
            "0",
            "1",
            "2",
            "3",
            "23",
            "1-4/2",
            "0-3",
            "22-23,0-2",
            "0/5",
            "0-23",
        ]
    ),
    _lists(_number(0, 3), _number(0, 23), _span(0, 23)),
)
DAYS = st.one_of(
    st.sampled_from(["*", "*", "*", "?", "*/1", "L", "*/7", "*/2", "15,L", "28-31"]),
    _lists(_number(1, 31), _span(1, 31)),
)
MONTHS = st.one_of(
    st.sampled_from(["*", "*", "*", "*/2", "MAR,OCT", "sep-NOV"]),
    _lists(_number(1, 12), _span(1, 12)),
)
WEEKDAYS = st.one_of(
    st.sampled_from(
        [
            "*",
            "*",
            "*",
            "?",
            "0",
            "7",
            "SUN",
            "mon-Fri",
            "5-7",
            "0#1",
            "SUN#1,5#3",
            "5L",
            "L7",
            "1,5L",
            "*/2",
            "0-3",
        ]
    ),
    _lists(_number(0, 7), _span(0, 6)),
)
SECONDS = st.one_of(
    st.sampled_from(["0", "*", "*/7", "59", "30"]), _lists(_number(0, 59), _span(0, 59))
)


def matches_any_date(text: str) -> bool:
    return cron.parse(text).matches_any_date


EXPRESSIONS = (
    st.tuples(MINUTES, HOURS, DAYS, MONTHS, WEEKDAYS).map(" ".join).filter(matches_any_date)
)
"""Five-field expressions."""
SECOND_EXPRESSIONS = st.tuples(SECONDS, EXPRESSIONS).map(" ".join)
"""Six-field expressions."""
ZONES = st.sampled_from(schedule_oracle.ZONES)
INSTANTS_MS = st.integers(0, 4_102_444_800_000)
"""Times from 1970 to the end of 2099."""


@st.composite
def changes(draw: st.DrawFn) -> tuple[str, int]:
    """Draw a zone and the Unix time of an hour in which its offset changes, or any hour if it never
    changes.
    """
    zone = draw(ZONES)
    year = 2011 if zone == "Pacific/Apia" else draw(st.integers(2023, 2033))
    hours = schedule_oracle.changes(zone, year)
    return zone, draw(st.sampled_from(hours)) if hours else 1_800_000_000 + 3600 * draw(
        st.integers(0, 100)
    )
