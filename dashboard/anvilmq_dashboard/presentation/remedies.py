"""Words the broker's remedies with the dashboard's buttons instead of the CLI's options."""

import re
from typing import Final

from anvilmq.management import repairing
from anvilmq.rpc import proto_values
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api

REPAIR_OPTIONS: Final = {
    "missed": "Include missed",
    "skipped": "Include skipped",
    "cancelled": "Include cancelled",
    "compensated": "Include compensated",
    "restored": "Include restored",
    "manual": "Include manually run",
    "old-queue": "Include old queues",
    "from_start": "Start new runs",
}
"""The button of a repair's plan for each field of its form."""

_FROM_START: Final = f"“{REPAIR_OPTIONS['from_start']}” would run it from the start"
_PHRASES: Final = {
    r"`anvilmq schedule repair \S+ --cancel`": "“Cancel repair”",
    r"`anvilmq schedule repair \S+` with `--include skipped`": "“Repair” with “Were skipped”",
    r"`anvilmq schedule repair \S+ --from [^`]+`": "“Repair” on the scheduler's page",
    r" \(see `anvilmq schedule repair --dry-run`\)": " (see “Repair” on the scheduler's page)",
    r"`anvilmq schedule backfill \S+`": "“Backfill” on the scheduler's page",
    r"`--include cancelled,skipped --from-start`": "“Were cancelled”, “Were skipped” and “Start new runs”",
    r"`anvilmq schedule repair`": "“Repair” on the scheduler's page",
    r"\(with `flow retry`, use --from \S+\)": "with “Retry from here”",
    r"`anvilmq job retry STEP_ID --restart`": "“Restart” on its page",
    r"`anvilmq job cancel --force`": "“Force cancel”",
    r"anyway, use --force, or the option `force` in an SDK": "anyway, reload its own page and click “Retry”",
    r"`anvilmq job retry ID --restart`": "“Restart”",
    r"anyway, name it by its ID": "anyway, retry it from its own page",
    r"--from-start would start a new run": _FROM_START,
    **{f"add --include {kind}": f"click “{REPAIR_OPTIONS[kind]}”" for kind in repairing.INCLUSIONS},
}
"""The remedies in messages that the broker sends only as text."""


def with_buttons(message: object) -> str:
    """Replace each command in a broker's message that has a button here."""
    text = str(message)
    for pattern, replacement in _PHRASES.items():
        text = re.sub(pattern, replacement, text)
    return text


def notes_of(planned: scheduler_api.PlannedTick) -> list[str]:
    """Return the reasons and warnings of a tick's plan, each with its remedy."""
    return [describe_note(note) for note in planned.notes]


def describe_note(note: scheduler_api.PlanNote) -> str:
    """Return a note's text, followed by its remedy."""
    parts = [with_buttons(note.text).removesuffix(".")] if note.text else []
    if button := REPAIR_OPTIONS.get(inclusion_name(note.include)):
        parts.append(f"click “{button}” to run it")
    if note.from_start:
        parts.append(_FROM_START)
    return "; ".join(parts)


def options_of(plan: scheduler_api.RepairSchedulerResponse) -> dict[str, str]:
    """Return the buttons that a plan's notes name, by the form's field."""
    notes = [note for planned in plan.ticks for note in notes_of(planned)]
    return {
        field: button
        for field, button in REPAIR_OPTIONS.items()
        if any(f"“{button}”" in note for note in notes)
    }


def inclusion_name(inclusion: int) -> str:
    """Return the field of the repair's form for a RepairInclusion."""
    return proto_values.enum_name(scheduler_api.RepairInclusion, inclusion).replace("_", "-")
