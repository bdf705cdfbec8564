"""Each kind of problem appears in `doctor`, the dashboard and a notice, until it is remedied."""

import re
from pathlib import Path

import pytest

from anvilmq_cli.admin.problem_findings import CHECKS
from anvilmq_monitoring.problems.model import Kind
from tests.support import problem_reference
from tests.unit.monitoring.cases import CASES
from tests.unit.monitoring.scene import running_scene

ALERTS = Path(__file__).parents[3] / "charts/anvilmq/templates/monitoring/alerts.yaml"


def reported(scene, field):
    return [change.get(field) for notice in scene.chat.notices for change in notice["changes"]]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.kind)
async def test_problem_is_shown_everywhere_until_it_is_remedied(case, tmp_path, monkeypatch):
    if case.prepare:
        case.prepare(monkeypatch)
    async with running_scene(tmp_path) as scene:
        await case.cause(scene)
        await scene.wait(25, step=5)
        code, problems = await scene.doctor()
        assert case.kind in problems
        assert await scene.dashboard() == set(problems)
        if case.notice is None:
            assert code == 0
            assert scene.chat.notices == []
        else:
            assert code == 1
            assert reported(scene, "reason").count(case.notice) == 1
        assert "channel" not in str(scene.chat.notices)

        scene.remedy = problems[case.kind]["remedy"]
        await case.remedy(scene)
        await scene.wait(30, step=5)
        _, problems = await scene.doctor()
        assert case.kind not in problems
        assert await scene.dashboard() == set(problems)
        if case.notice is None:
            assert scene.chat.notices == []
        else:
            assert reported(scene, "endedReason").count(case.notice) == 1


def test_every_kind_has_a_case():
    # Only a monitor has the problem Unreachable, and test_monitor.py causes it.
    assert {case.kind for case in CASES} == set(Kind) - {Kind.UNREACHABLE}


def test_reference_describes_each_kind_with_its_check():
    assert set(CHECKS) == set(Kind)
    assert {kind: entry.check for kind, entry in problem_reference.KINDS.items()} == CHECKS


@pytest.mark.parametrize("kind", Kind)
def test_reference_names_the_alert_of_each_kind_or_why_it_has_none(kind):
    entry = problem_reference.KINDS[kind]
    assert entry.alerts or entry.alert_text.startswith("None, because ")
    assert entry.alerts <= set(re.findall(r"- alert: AnvilMQ(\w+)", ALERTS.read_text("utf-8")))
