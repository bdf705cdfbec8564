"""The annotation that says whether a recreated FlowRun runs again, and its checks."""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from typing import Any, Final

from anvilmq.manifests.resources import GROUP

ANNOTATION: Final = f"{GROUP}/recreate-policy"
KEEP_OUTCOME: Final = "KeepOutcome"
RUN_AGAIN: Final = "RunAgain"
_MIN_SIMILARITY: Final = 0.8


def value_problem(value: object) -> str | None:
    """Return why a value is invalid, or None. An empty value means that no policy is set."""
    if value in (KEEP_OUTCOME, RUN_AGAIN, "", None):
        return None
    return f"must be {KEEP_OUTCOME} or {RUN_AGAIN}, got {value!r}"


def warnings(metadata: Mapping[str, Any]) -> list[str]:
    """Return the mistakes that would leave a FlowRun without the policy that its author meant."""
    problems = []
    for section in ("annotations", "labels"):
        entries = metadata.get(section)
        if not isinstance(entries, Mapping):
            continue
        for key, value in entries.items():
            field = f"metadata.{section}[{key}]"
            if section == "annotations" and key == ANNOTATION:
                if problem := value_problem(value):
                    problems.append(f"{field}: {problem}")
            elif _resembles_annotation(str(key)):
                problems.append(f"{field}: has no effect; use the annotation {ANNOTATION}")
    return problems


def _resembles_annotation(key: str) -> bool:
    """Compare the prefix and the name separately, because other tools have similar names."""
    prefix, _, name = key.lower().rpartition("/")
    has_our_prefix = not prefix or prefix.startswith("anvil") or _is_similar(prefix, GROUP)
    return has_our_prefix and _is_similar(name, ANNOTATION.removeprefix(f"{GROUP}/"))


def _is_similar(text: str, expected: str) -> bool:
    return difflib.SequenceMatcher(None, text, expected).ratio() >= _MIN_SIMILARITY
