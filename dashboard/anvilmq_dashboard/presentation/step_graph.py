"""Positions the steps of a graph in columns, from left to right in running order."""

from collections import defaultdict
from itertools import pairwise
from statistics import fmean
from typing import Final, NamedTuple

from anvilmq_operations.descriptions.flow_steps import FlowStep

WIDTH: Final = 166
HEIGHT: Final = 62
_COLUMN: Final = WIDTH + 40
_GAP: Final = 16
_LANE: Final = 4
"""The height of the space that an arrow takes in a column that it only passes through."""
_MAX_STEPS: Final = 60
_MAX_ARROWS: Final = 200

Slot = tuple[str, ...]
"""A place in a column: a step's name, or the names of both ends of an arrow that passes through."""


class Box(NamedTuple):
    step: FlowStep
    x: int
    y: int


class Drawing(NamedTuple):
    """The boxes, the SVG path of each arrow, and the position of the line before the clean-up
    steps, if any.
    """

    boxes: list[Box]
    arrows: list[str]
    width: int
    height: int
    cleanup_x: int | None = None
    box_size: tuple[int, int] = (WIDTH, HEIGHT)


def lay_out(steps: list[FlowStep]) -> Drawing | None:
    """Return the drawing, or None if it would be too large to read."""
    stages = {step.name: step.stage for step in steps}
    cleanup = {step.name: step.stage for step in steps if step.node.step.cleanup}
    # Clean-up waits for every other step, so one line takes the place of those arrows.
    edges = [(name, step.name) for step in steps for name in step.after if name in stages]
    edges = [(start, end) for start, end in edges if (start in cleanup) == (end in cleanup)]
    if not steps or len(steps) > _MAX_STEPS or len(edges) > _MAX_ARROWS:
        return None
    # Each arrow gets a lane in the columns between its ends, so that it never runs behind another
    # step.
    routes = [
        [(start,), *[(start, end)] * (stages[end] - stages[start] - 1), (end,)]
        for start, end in edges
    ]
    columns: defaultdict[int, dict[Slot, list[Slot]]] = defaultdict(dict)
    for step in steps:
        columns[step.stage][step.name,] = []
    for route in routes:
        for stage, (previous, slot) in enumerate(pairwise(route), stages[route[0][0]] + 1):
            columns[stage].setdefault(slot, []).append(previous)
    middles, height = _place(columns)
    boxes = [
        Box(step, step.stage * _COLUMN + 1, middles[step.stage, (step.name,)] - HEIGHT // 2)
        for step in steps
    ]
    arrows = [_path(route, stages[route[0][0]], middles) for route in routes]
    cleanup_x = min(cleanup.values()) * _COLUMN - (_COLUMN - WIDTH) // 2 if cleanup else None
    return Drawing(boxes, arrows, max(stages.values()) * _COLUMN + WIDTH + 10, height, cleanup_x)


def _place(columns: dict[int, dict[Slot, list[Slot]]]) -> tuple[dict[tuple[int, Slot], int], int]:
    """Return the vertical middle of each slot by column, and the total height. Slots follow the
    ones before them.
    """
    heights = {
        stage: sum(_height(slot) + _GAP for slot in slots) for stage, slots in columns.items()
    }
    middles: dict[tuple[int, Slot], int] = {}
    for stage, slots in sorted(columns.items()):
        wanted = {
            slot: fmean([middles[stage - 1, other] for other in before] or [0])
            for slot, before in slots.items()
        }
        top = (max(heights.values()) - heights[stage] + _GAP) // 2
        for slot in sorted(slots, key=wanted.__getitem__):
            middles[stage, slot] = top + _height(slot) // 2
            top += _height(slot) + _GAP
    return middles, max(heights.values())


def _height(slot: Slot) -> int:
    return HEIGHT if len(slot) == 1 else _LANE


def _path(route: list[Slot], first_stage: int, middles: dict[tuple[int, Slot], int]) -> str:
    y = middles[first_stage, route[0]]
    commands = [f"M{first_stage * _COLUMN + WIDTH + 1} {y}"]
    for stage, slot in enumerate(route[1:], first_stage + 1):
        left, bend, next_y = (
            stage * _COLUMN,
            stage * _COLUMN - (_COLUMN - WIDTH) // 2,
            middles[stage, slot],
        )
        commands.append(
            f"C{bend} {y} {bend} {next_y} {left - 6} {next_y}H{left if len(slot) == 1 else left + WIDTH}"
        )
        y = next_y
    return "".join(commands)
