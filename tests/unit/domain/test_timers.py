"""The keyed timer heap."""

from anvilmq_broker.domain.timers import Timers


def test_timers_fire_by_deadline_then_insertion_order() -> None:
    timers: Timers[str] = Timers()
    for key, at in (("late", 30), ("first", 10), ("second", 10)):
        timers.set(key, at)
    assert timers.pop_due(9, 10) == []
    assert timers.pop_due(30, 10) == ["first", "second", "late"]
    assert timers.next_ms() is None


def test_setting_a_key_again_replaces_its_deadline() -> None:
    timers: Timers[str] = Timers()
    timers.set("job", 10)
    timers.set("job", 50)
    assert timers.next_ms() == 50
    assert timers.pop_due(49, 10) == []
    assert timers.pop_due(50, 10) == ["job"]


def test_dropped_timer_never_fires() -> None:
    timers: Timers[str] = Timers()
    timers.set("job", 10)
    timers.drop("job")
    timers.drop("unknown")
    assert timers.next_ms() is None
    assert not timers


def test_timers_beyond_the_limit_stay_due() -> None:
    timers: Timers[int] = Timers()
    for key in range(5):
        timers.set(key, key)
    assert timers.pop_due(10, 3) == [0, 1, 2]
    assert timers.pop_due(10, 3) == [3, 4]


def test_dropped_timers_do_not_accumulate() -> None:
    timers: Timers[int] = Timers()
    for key in range(10_000):
        timers.set(key, 1_000_000 + key)
        timers.drop(key)
    timers.set(-1, 5)
    assert len(timers._heap) < 2_000
    assert timers.pop_due(5, 10) == [-1]
