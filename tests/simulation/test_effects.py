"""The check of effects accepts only a visible cause for repeated or missing work."""

import pytest

from tests.support.effects import Cause, Effects, Fault


def faults(effects):
    violations, _ = effects.judge()
    return [violation.fault for violation in violations]


def charged_at(*times):
    effects = Effects()
    effects.expect("charge")
    for at in times:
        effects.record("charge", at=at)
    return effects


def test_work_that_is_done_once_needs_no_excuse():
    assert charged_at(1).check() == {}


def test_repeat_without_an_excuse_fails():
    with pytest.raises(AssertionError, match="finished work was repeated: charge"):
        charged_at(1, 2).check()


def test_excuse_covers_one_repeat_and_is_counted():
    effects = charged_at(1, 3)
    effects.excuse_repeat("charge", effects.inject("kill", Cause.ATTEMPT, at=2), shown="stalled")
    assert effects.check() == {Cause.ATTEMPT: 1}
    effects.record("charge", at=4)
    assert faults(effects) == [Fault.REPEATED]


@pytest.mark.parametrize(
    ("cause", "at", "shown"),
    [(None, 2, "stalled"), (Cause.ATTEMPT, 2, ""), (Cause.PERSON, 4, "it will repeat")],
    ids=["no cause", "not shown", "too late"],
)
def test_event_is_no_excuse(cause, at, shown):
    effects = charged_at(1, 3)
    effects.excuse_repeat("charge", effects.inject("event", cause, at=at), shown=shown)
    assert faults(effects) == [Fault.REPEATED]


def test_missing_work_needs_an_excuse():
    effects = charged_at()
    assert faults(effects) == [Fault.MISSING]
    effects.excuse_loss("charge", effects.inject("deadline", Cause.POLICY), shown="expired")
    assert effects.check() == {Cause.POLICY: 1}


def test_work_must_be_done_before_it_is_shown_as_done():
    effects = charged_at()
    effects.shown_as_done("charge", "the history")
    effects.record("charge")
    assert faults(effects) == [Fault.SHOWN_AS_DONE]


def test_effect_must_have_the_expected_inputs():
    effects = Effects()
    effects.expect("publish", inputs=100)
    effects.record("publish", inputs=0)
    assert faults(effects) == [Fault.WRONG_INPUTS]
