"""Finds the script in a container's command, and the values that Kubernetes would paste into it.

Kubernetes replaces `$(NAME)` before the interpreter starts, so the value is parsed as code.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from anvilmq_manifests.pod_references.locating import PodString, strings_in

_VARIABLE: Final = re.compile(r"\$\$|\$\(([^()$]+)\)")
_IDENTIFIER: Final = re.compile(r"(?a)[A-Za-z_]\w*")
_MAX_LEADING_WORDS: Final = 32
"""Bounds the search for a script in a long list of arguments."""


class _Interpreter(NamedTuple):
    """A program that can take its script as an argument.

    Attributes:
        script_option: Matches the option which says that the first operand is a script.
        valued_option: Matches the options that are followed by a value.
        advice: How the script reads the variable whose name replaces `{name}`.
    """

    program: str
    script_option: str
    valued_option: str
    advice: str


class Script(NamedTuple):
    """The script in a container's command, and the words after it."""

    text: str
    arguments: list[str]
    is_shell: bool


_SHELL: Final = _Interpreter(
    program=r"(a|ba|da|k|z)?sh",
    script_option=r"-[a-zA-Z]*c[a-zA-Z]*",
    valued_option=r"[-+][a-zA-Z]*[oO]",
    advice='read it inside double quotes, as in "${name}"',
)
_INTERPRETERS: Final = (
    _SHELL,
    _Interpreter(
        program=r"python[\d.]*",
        script_option=r"-[a-zA-Z]*c",
        valued_option=r"-[WX]",
        advice='read it with os.environ["{name}"]',
    ),
    _Interpreter(
        program=r"node",
        script_option=r"-e|-p|--eval|--print",
        valued_option=r"-r|--require",
        advice="read it with process.env.{name}",
    ),
)


def find(container: Mapping[str, Any]) -> Script | None:
    """Return the script that a container passes to a known interpreter, if it has one."""
    words = _words_of(container)
    for position, word in enumerate(words[:_MAX_LEADING_WORDS]):
        if word.startswith(("-", "+")):
            continue
        interpreter = _interpreter_of(words[:position])
        if interpreter is not None:
            return Script(word, words[position + 1 :], is_shell=interpreter is _SHELL)
    return None


def _words_of(container: Mapping[str, Any]) -> list[str]:
    """Return a container's command and arguments, or nothing if either is malformed."""
    command = container.get("command") or []
    args = container.get("args") or []
    if not isinstance(command, list) or not isinstance(args, list):
        return []
    return [str(word) for word in (*command, *args)]


def reading_advice(string: PodString, variable: str) -> str | None:
    """Return how a script should read a variable, or None if the string is not a known script."""
    if not string.container or len(string.path) != 5:
        return None
    field, index = string.path[3:]
    words = _words_of(string.container)
    if field not in ("command", "args") or not isinstance(index, int) or not words:
        return None
    position = index if field == "command" else len(string.container.get("command") or ()) + index
    interpreter = _interpreter_of(words[:position])
    return None if interpreter is None else interpreter.advice.format(name=variable)


def pasted_values(string: PodString, where: str) -> Iterator[str]:
    """Warn of each `$(NAME)` in a script whose variable gets its value from a reference."""
    if reading_advice(string, "") is None:
        return
    chosen_by_run = _variables_with_references(string)
    for name in variables_in(string.text):
        if name not in chosen_by_run:
            continue
        if _IDENTIFIER.fullmatch(name):
            remedy = reading_advice(string, name)
        else:
            identifier = "_" * name[0].isdigit() + re.sub(r"(?a)\W", "_", name)
            remedy = (
                f"rename the variable to {identifier}, and {reading_advice(string, identifier)}"
            )
        yield (
            f"{where}: Kubernetes pastes the value of $({name}) into the script, "
            f"where it can run as code; {remedy}"
        )


def _interpreter_of(earlier_words: Sequence[str]) -> _Interpreter | None:
    """Return the interpreter that takes the word after these as its script, if there is one."""
    # The interpreter need not come first, as in `timeout 60 sh -c SCRIPT`.
    for position, word in enumerate(earlier_words):
        _, _, file_name = word.rpartition("/")
        for interpreter in _INTERPRETERS:
            is_program = re.fullmatch(interpreter.program, file_name)
            if is_program and _expects_script(interpreter, earlier_words[position + 1 :]):
                return interpreter
    return None


def _expects_script(interpreter: _Interpreter, arguments: Sequence[str]) -> bool:
    """Return whether these arguments are all options, and one of them asks for a script."""
    has_script_option = False
    expects_value = False
    for argument in arguments:
        if expects_value:
            expects_value = False
            continue
        if not argument.startswith(("-", "+")):
            return False
        if re.fullmatch(interpreter.script_option, argument):
            has_script_option = True
        expects_value = re.fullmatch(interpreter.valued_option, argument) is not None
    return has_script_option and not expects_value


def _variables_with_references(string: PodString) -> set[str]:
    """Return the variables of a string's container that hold a reference, even through another."""
    names: set[str] = set()
    for value in strings_in({"spec": {"containers": [string.container]}}):
        if value.kind != "variable":
            continue
        if value.references or names.intersection(variables_in(value.text)):
            names.add(str(value.holder.get("name")))
    return names


def variables_in(text: str) -> list[str]:
    """Return the name in each `$(NAME)` that is not escaped."""
    return [name for name in _VARIABLE.findall(text) if name]
