"""Warns of text that was probably meant as a reference, but starts with an unknown word."""

import re
from collections.abc import Iterator
from typing import Final

from anvilmq_common import references as grammar
from anvilmq_manifests import foreign_references
from anvilmq_manifests.pod_references.locating import REFERENCE, PodString

_DOTTED: Final = re.compile(r"\$\$|\$\((?P<first_word>[\w-]+)(?:\.[^\s.()$]+)+\)")
_UNDOTTED: Final = re.compile(r"\$\$|\$\([\w-]+\)")
_LIKELY_FIRST_WORDS: Final = frozenset(
    {"param", "parameter", "parameters", "input", "inputs", "step", "items", "workflow"}
)
"""In a script, any other dotted name is more likely a command, such as `$(version.sh)`."""
_DATA_FORM: Final = "'$(data.FIELD)'"
_STEP_FORMS: Final = ", ".join(
    ["'$(params.NAME)'", *map(grammar.quote, grammar.RUN_NAMES), _DATA_FORM, grammar.FORMS]
)


def warnings(string: PodString, where: str, *, is_step: bool) -> Iterator[str]:
    """Warn of each `$(WORD.NAME)` in a string that names neither a reference nor a variable."""
    for match in _DOTTED.finditer(string.text):
        text = match[0]
        # This covers `$$` too. A known first word, or Tekton's syntax, gets a warning of its own.
        if REFERENCE.fullmatch(text) or foreign_references.found_in(text):
            continue
        if text.removeprefix("$(").removesuffix(")") in string.variables:
            continue
        if not string.kind and match["first_word"] not in _LIKELY_FIRST_WORDS:
            continue
        message = f"{where}: {text} stays as text, because {explanation(text, is_step=is_step)}"
        if string.container.get("envFrom"):
            message += "; if it is a variable from envFrom, list it in env too"
        yield message
    # Kubernetes replaces no variable in these fields, so the text can never be valid.
    if string.kind in ("image", "quantity", "key"):
        for text in _UNDOTTED.findall(string.text):
            if not REFERENCE.fullmatch(text):
                yield f"{where}: {text} stays as text, because {_invalid(is_step=is_step)}"


def explanation(reference: str, *, is_step: bool) -> str:
    """Say that a reference is invalid, and list the forms for a step or for any other job."""
    return f"{_invalid(is_step=is_step)}; for the text itself, write ${reference}"


def _invalid(*, is_step: bool) -> str:
    return f"it is not a valid reference; use {_STEP_FORMS if is_step else _DATA_FORM}"
