"""Programs have the same effects as on earlier releases, apart from the listed corrections."""

import functools

import pytest

from tests.compatibility.comparison import corrections, differences
from tests.compatibility.comparison.corrections import VERSION_0_7, VERSION_0_8

SEEDS = range(12)


@functools.cache
def runs(version):
    return list(differences.run(version, SEEDS))


def breaks(release, later):
    for seed, before, after in zip(SEEDS, runs(release), runs(later), strict=True):
        difference = differences.first(release, seed, before, after)
        if difference is not None and difference.correction is None:
            yield difference


@pytest.mark.parametrize("release", corrections.BY_RELEASE)
def test_checkout_differs_only_by_listed_corrections(release):
    assert list(map(str, breaks(release, differences.CHECKOUT))) == []


def test_comparison_finds_the_runs_that_a_kept_custom_id_prevented():
    lost = [effect for difference in breaks(VERSION_0_7, VERSION_0_8) for effect in difference.lost]
    assert any("-acme', scheduler 'first'" in effect for effect in lost)


@pytest.mark.parametrize("release", corrections.BY_RELEASE)
def test_no_correction_excuses_an_unrelated_run_that_was_lost(release):
    lost_run = "hour 0: COMPLETE charge(\"order\"), custom ID '', scheduler '', tick 0"
    excuses = set()
    programs = zip(SEEDS, runs(release), runs(differences.CHECKOUT), strict=True)
    for seed, released_steps, later_steps in programs:
        for position, step in enumerate(released_steps):
            steps = list(released_steps)
            steps[position] = step | {"effects": [*step["effects"], lost_run]}
            difference = differences.first(release, seed, steps, later_steps)
            if lost_run in difference.lost:
                excuses.add(difference.correction)
    assert excuses == {None}
