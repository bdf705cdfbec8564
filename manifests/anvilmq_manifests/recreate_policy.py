"""The annotation that says whether a recreated FlowRun runs again, and its checks."""

import difflib
from collections.abc import Mapping
from typing import Any, Final

from anvilmq_manifests.resources import GROUP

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
            elif _is_meant_as_policy(str(key), value):
                problems.append(f"{field}: has no effect; use the annotation {ANNOTATION}")
    return problems


def _is_meant_as_policy(key: str, value: object) -> bool:
    """A similar name is not enough, because teams have their own keys, such as release-policy."""
    prefix, _, name = key.lower().rpartition("/")
    has_our_value = str(value).lower() in (KEEP_OUTCOME.lower(), RUN_AGAIN.lower())
    if prefix != GROUP and not has_our_value:
        return False
    expected = ANNOTATION.removeprefix(f"{GROUP}/")
    return difflib.SequenceMatcher(None, name, expected).ratio() >= _MIN_SIMILARITY
