"""Parses YAML the way kubectl does, with limits on nesting and alias expansion.

Two differences are deliberate. The single letters y and n stay strings, so that `{x: 1, y: 2}`
keeps its keys, and a decimal integer beyond 64 bits is not rounded.
"""

import json
import math
import re
from typing import Any, Final, NamedTuple

import yaml

MAX_BYTES: Final = 16 << 20
MAX_VALUES: Final = 1_000_000
MAX_DEPTH: Final = 200
_MAX_TAG_DIRECTIVES: Final = 1_000
"""libyaml compares each directive with all earlier ones before it reports any event."""
_SECRET: Final = re.compile(rb"kind[\"']?\s*:\s*[\"']?Secret\b")
_TAG: Final = "tag:yaml.org,2002:"
_STRING_TAG: Final = f"{_TAG}str"
_MERGE_TAG: Final = f"{_TAG}merge"
_NUMBER_TAG: Final = "!number"
_EXPLICIT_NUMBER_TAGS: Final = (f"{_TAG}int", f"{_TAG}float")
_NUMBER: Final = re.compile(
    r"[-+]?(0[xob][0-9a-f_]+|(\.\d[\d_]*|\d[\d_]*(\.[\d_]*)?)(e[-+]?\d+)?|\.inf|\.nan)$",
    re.IGNORECASE | re.ASCII,
)
_POSSIBLE_NUMBER: Final = re.compile(rf"[-+0-9][^_ ]*_[^ ]*$|{_NUMBER.pattern}", _NUMBER.flags)
"""kubectl ignores underscores anywhere after a leading digit or sign."""
_MAX_FLOAT_KEY: Final = 1e38
_MAX_HINT_BYTES: Final = 1_000
"""Some of the patterns below take quadratic time, so they see only the start of a line."""
_PASTING_MISTAKES: Final = (
    (r"(^ *|[:-])\u00a0", "has a no-break space; replace it with an ordinary space"),
    (r"^ *\t", "is indented with a tab; use spaces"),
    (r"^```", "is a Markdown code fence; remove it"),
    (r"[\[{].*\s\$\(steps\.[\w.-]+\?", "has a reference with a question mark; put it in quotes"),
    (r"\\u[dD][89a-fA-F]", "has an escaped surrogate; write the character itself"),
    (
        r"[\[{].*\w:[,\[\]{}]",
        "has no space after a colon; add one, or put the text in quotes",
    ),
)

_Entry = tuple[yaml.Node, yaml.Node]


def load_all(
    data: bytes, duplicates: list[str] | None = None, boolean_lines: set[int] | None = None
) -> list[Any]:
    """Parse every document in a file. Raises ValueError if the file is invalid or exceeds a limit.

    A repeated key is an error too. If `duplicates` is given, one below the top level only adds a
    warning to that list, and its last value applies, as it does in Helm.

    If `boolean_lines` is given, the numbers of the lines with an unquoted y or n are added to it.
    """
    if data.count(b"%TAG") > _MAX_TAG_DIRECTIVES:
        raise ValueError(f"the file has more than {_MAX_TAG_DIRECTIVES:,} %TAG directives")
    loader = _Loader(data, duplicates, set() if boolean_lines is None else boolean_lines)
    documents = []
    try:
        while loader.check_data():  # type: ignore[no-untyped-call]
            documents.append(loader.get_data())
    except (yaml.YAMLError, RecursionError) as error:
        hint = _pasting_hint(data, error)
        if isinstance(error, yaml.MarkedYAMLError) and error.problem_mark and has_secret(data):
            # The message may quote an alias or a tag, which can be an unquoted password.
            position = _position(data, error.problem_mark)
            raise ValueError(
                f"invalid YAML at {position}; check its indentation and its quotes{hint}"
            ) from None
        raise ValueError(f"invalid YAML: {_describe_error(data, error)}{hint}") from error
    return documents


def _pasting_hint(data: bytes, error: Exception) -> str:
    """Return a sentence about text from a web page or a chat near the error, or an empty string."""
    if not isinstance(error, yaml.MarkedYAMLError) or error.problem_mark is None:
        return ""
    lines = data.splitlines()
    # A missing space after a colon is often noticed only on the next line.
    for index in (error.problem_mark.line, error.problem_mark.line - 1):
        for pattern, advice in _PASTING_MISTAKES:
            if 0 <= index < len(lines) and re.search(
                pattern, lines[index][:_MAX_HINT_BYTES].decode(errors="replace")
            ):
                return f". Line {index + 1} {advice}"
    return ""


def _position(data: bytes, mark: Any) -> str:
    line_count = len(data.splitlines())
    if mark.line >= line_count:
        # libyaml places the end of a file on a further line.
        return f"the end of line {line_count}"
    return f"line {mark.line + 1}, column {mark.column + 1}"


def _describe_error(data: bytes, error: Exception) -> str:
    """Return the parser's message on one line, with a hint if an unquoted `*` may be the cause."""
    if isinstance(error, yaml.MarkedYAMLError):
        parts = [(error.context, error.context_mark), (error.problem, error.problem_mark)]
        message = ", ".join(
            f"{text} at {_position(data, mark)}" if mark else text for text, mark in parts if text
        )
    else:
        # PyYAML does not know the file's name, and calls it "<byte string>".
        message = str(error).replace('in "<byte string>",', "at")
    one_line = " ".join(message.split())
    if "scanning an alias" in one_line or "undefined alias" in one_line:
        return one_line + '. Put a value that starts with * in quotes, as in "*/5 * * * *"'
    return one_line


def has_secret(data: bytes) -> bool:
    """Return whether a file appears to hold a Secret, so that errors must not quote the file."""
    return _SECRET.search(data) is not None


def boolean_warning(boolean_lines: set[int], source: str) -> str | None:
    """Return a warning if `load_all` found an unquoted y or n in the file `source`."""
    if not boolean_lines:
        return None
    noun = "lines" if len(boolean_lines) > 1 else "line"
    listed = f"{noun} {', '.join(map(str, sorted(boolean_lines)))}"
    return f"{source}: {listed}: kubectl reads y and n as booleans; put them in quotes"


class _OpenCollection(NamedTuple):
    """A list or mapping whose end has not been parsed, with the file's size at its start."""

    anchor: str | None
    is_flow_style: bool
    values_before: int
    characters_before: int
    deepest_before: int


class _Limits:
    """Measures a file as if its aliases were expanded, without expanding them."""

    def __init__(self) -> None:
        self.parents: list[_OpenCollection] = []
        self._values = 0
        self._characters = 0
        self._deepest = 0  # The deepest level that the innermost open collection has reached.
        self._anchor_sizes: dict[str | None, tuple[int, int, int]] = {}

    def count(self, event: yaml.Event) -> None:
        """Add a parser event. Raises ValueError if the file is too deeply nested or too large."""
        if isinstance(event, yaml.ScalarEvent):
            self._values += 1
            self._characters += len(event.value)
            self._anchor_sizes[event.anchor] = (1, len(event.value), 0)
        elif isinstance(event, yaml.CollectionStartEvent):
            self.parents.append(
                _OpenCollection(
                    event.anchor,
                    bool(event.flow_style),
                    self._values,
                    self._characters,
                    self._deepest,
                )
            )
            self._values += 1
            self._deepest = len(self.parents)
        elif isinstance(event, yaml.CollectionEndEvent):
            ended = self.parents.pop()
            self._anchor_sizes[ended.anchor] = (
                self._values - ended.values_before,
                self._characters - ended.characters_before,
                self._deepest - len(self.parents),
            )
            self._deepest = max(self._deepest, ended.deepest_before)
        elif isinstance(event, yaml.AliasEvent):
            if any(parent.anchor == event.anchor for parent in self.parents):
                raise _error_at(event, "an alias refers to a value that contains it")
            values, characters, levels = self._anchor_sizes.get(event.anchor, (0, 0, 0))
            self._values += values
            self._characters += characters
            self._deepest = max(self._deepest, len(self.parents) + levels)
        if self._deepest > MAX_DEPTH:
            raise _error_at(event, f"values are nested more than {MAX_DEPTH} levels deep")
        if self._values > MAX_VALUES or self._characters > MAX_BYTES:
            limits = f"{MAX_VALUES:,} values or {MAX_BYTES >> 20} MiB"
            raise _error_at(
                event, f"the file expands to more than {limits}; split it or use fewer aliases"
            )


class _Loader(yaml.composer.Composer, yaml.CSafeLoader):
    """Builds values from libyaml's events, and checks each event on the way.

    The composer in C would bypass those checks, and deep nesting would overflow its stack, so
    PyYAML's Python composer takes its place. A document's values are built only after all its
    events have passed.
    """

    def __init__(self, data: bytes, duplicates: list[str] | None, boolean_lines: set[int]) -> None:
        yaml.CSafeLoader.__init__(self, data)
        yaml.composer.Composer.__init__(self)
        self.duplicates = duplicates
        self.hides_keys = has_secret(data)
        self._boolean_lines = boolean_lines
        self._limits = _Limits()

    def get_event(self) -> Any:
        """Return the next event, after checking it."""
        event: Any = super().get_event()
        self._limits.count(event)
        return event

    def compose_scalar_node(self, anchor: Any) -> yaml.ScalarNode:
        """Compose a scalar, and check for unquoted text that kubectl reads differently."""
        event: Any = self.peek_event()
        if event.tag == "!":
            event.tag = _STRING_TAG  # PyYAML would resolve the value as if it had no tag.
        if event.value in ("y", "Y", "n", "N") and event.implicit[0]:
            self._boolean_lines.add(event.start_mark.line + 1)
        if "?" in event.value and not event.style:
            parents = self._limits.parents
            if parents and parents[-1].is_flow_style:
                # libyaml accepts this, so the file would pass every check and then fail to apply.
                raise yaml.composer.ComposerError(
                    problem="kubectl rejects an unquoted question mark inside [] or {}",
                    problem_mark=event.start_mark,
                )
        return super().compose_scalar_node(anchor)

    def compose_mapping_node(self, anchor: Any) -> yaml.MappingNode:
        """Compose a mapping with string keys, expand its merges (`<<`), and report duplicates.

        PyYAML's own expansion picks the wrong value if one merged mapping includes another.
        """
        node = super().compose_mapping_node(anchor)
        written: list[_Entry] = []
        merged: dict[str, _Entry] = {}
        seen: dict[str, tuple[str, str]] = {}  # The tag and the spelling of each key.
        for key, value in node.value:
            spelling = (key.tag, key.value)
            if not isinstance(key, yaml.ScalarNode):
                raise _error_at(key, "a key must not be a list or a mapping; put it in quotes")
            if key.tag in {_NUMBER_TAG, f"{_TAG}bool"}:
                key = yaml.ScalarNode(_STRING_TAG, self._key_text(key), key.start_mark)
            if key.value in seen:
                self._report_duplicate(key, is_respelled=seen[key.value] != spelling)
            if key.tag == _MERGE_TAG:
                merged |= _merged_entries(key, value, above=written)
            else:
                written.append((key, value))
            seen[key.value] = spelling
        node.value = [*merged.values(), *written]
        return node

    def _key_text(self, key: yaml.ScalarNode) -> str:
        """Return the string that a number or a boolean becomes as a key of a JSON object."""
        value = self.construct_object(key)
        is_float = isinstance(value, float) or (isinstance(value, int) and abs(value) >= 1 << 63)
        if not is_float:
            return value if isinstance(value, str) else json.dumps(value)
        if abs(value) > _MAX_FLOAT_KEY or float(f"{value:g}") != value:
            raise _error_at(key, "kubectl may round a long number in a key; put it in quotes")
        return f"{value:g}"

    def _report_duplicate(self, key: yaml.ScalarNode, *, is_respelled: bool) -> None:
        """Raise ValueError for a repeated key.

        If `self.duplicates` is a list and the key is nested, add a warning to that list instead.
        That excludes a key with two spellings, such as 1 and "1", of which kubectl keeps either.
        """
        # `hides_keys` is set for a file with a Secret. YAML can misread part of an unquoted
        # password as a key, and the message must not reveal it.
        label = f"in column {key.start_mark.column + 1}" if self.hides_keys else repr(key.value)
        # A repeated top-level key is always an error. It means that the `---` between two documents
        # is missing, so keeping only the last value would lose the first document.
        is_top_level = key.start_mark.column == 0
        if self.duplicates is None or is_top_level or is_respelled:
            raise _error_at(key, f"duplicate key {label}; remove one of them")
        warning = _error_at(key, f"duplicate key {label}; its last value applies")
        self.duplicates.append(str(warning))

    def construct_object(self, node: yaml.Node, deep: bool = False) -> Any:
        """Build a node's value. If a scalar does not fit its tag, the error omits the value."""
        if node.tag == _STRING_TAG and isinstance(node, yaml.ScalarNode):
            return node.value  # Most nodes are strings, which need none of PyYAML's bookkeeping.
        try:
            if node.tag in _EXPLICIT_NUMBER_TAGS and ":" in self.construct_scalar(node):  # type: ignore[arg-type]
                # kubectl rejects them too, and PyYAML would take quadratic time.
                raise ValueError("numbers in base 60 are not supported")
            return super().construct_object(node, deep)
        except ValueError, LookupError, AttributeError:
            if not isinstance(node, yaml.ScalarNode) or not node.tag.startswith(_TAG):
                raise
            # For `!!int abc`, PyYAML just calls `int("abc")`. Python's error quotes the value,
            # which could be a secret, so replace that error.
            problem = "the value does not match its tag; remove the tag"
            raise yaml.constructor.ConstructorError(
                problem=problem, problem_mark=node.start_mark
            ) from None


def _merged_entries(key: yaml.Node, value: yaml.Node, above: list[_Entry]) -> dict[str, _Entry]:
    """Return the entries that a merge key adds. In a list of mappings, the first one wins."""
    entries: dict[str, _Entry] = {}
    sources = value.value if isinstance(value, yaml.SequenceNode) else [value]
    for source in reversed(sources):
        if not isinstance(source, yaml.MappingNode):
            raise _error_at(key, "<< needs a mapping or a list of mappings, such as *defaults")
        entries |= {name.value: (name, item) for name, item in source.value}
    overridden = [(item, entries[name.value][1]) for name, item in above if name.value in entries]
    if not all(_is_same_value(old, new) for old, new in overridden):
        # kubectl lets the merge win, and other tools let the written key win.
        raise _error_at(
            key,
            "<< sets a key that is also written above it, which kubectl would override; "
            "move << to the top of its mapping",
        )
    return entries


def _is_same_value(first: yaml.Node, second: yaml.Node) -> bool:
    """Return whether two nodes are equal scalars, or aliases of one node."""
    if isinstance(first, yaml.ScalarNode):
        return (first.tag, first.value) == (second.tag, second.value)
    return first is second


def _construct_binary(loader: _Loader, node: yaml.ScalarNode) -> str:
    try:
        return loader.construct_yaml_binary(node).decode()
    except UnicodeDecodeError:
        problem = "kubectl would damage this !!binary value, which is not text; remove the tag"
        raise yaml.constructor.ConstructorError(
            problem=problem, problem_mark=node.start_mark
        ) from None


def _construct_number(loader: _Loader, node: yaml.ScalarNode) -> int | float | str:
    text = loader.construct_scalar(node).replace("_", "").lower()
    if not _NUMBER.match(text):
        return str(node.value)
    if text.endswith((".inf", ".nan")):
        raise _error_at(
            node, f"{node.value} cannot be represented in JSON; quote it to send a string"
        )
    try:
        if re.match(r"[-+]?0[xob]", text):
            number = int(text, 0)
            return number if -(1 << 63) <= number < 1 << 64 else str(node.value)
        if text.lstrip("+-").isdigit():
            return int(text, 8 if re.fullmatch(r"[-+]?0[0-7]+", text) else 10)
        return float(text) if math.isfinite(float(text)) else str(node.value)
    except ValueError:
        return str(node.value)


def _error_at(position: Any, message: str) -> ValueError:
    return ValueError(f"line {position.start_mark.line + 1}: {message}")


# PyYAML follows YAML 1.1, where 17:30 is a base-60 number, 1e-3 is a string and 2030-01-01 is a
# date.
_Loader.yaml_implicit_resolvers = {
    first: [
        (tag, pattern)
        for tag, pattern in resolvers
        if tag.removeprefix(_TAG) in {"bool", "null", "merge"}
    ]
    for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}
_Loader.add_implicit_resolver(_NUMBER_TAG, _POSSIBLE_NUMBER, "-+.0123456789")
_Loader.add_constructor(_NUMBER_TAG, _construct_number)
_Loader.add_constructor(f"{_TAG}binary", _construct_binary)
# JSON has none of these types, so kubectl reads the plain value.
for _name, _plain in {"timestamp": "str", "set": "map", "omap": "seq", "pairs": "seq"}.items():
    _Loader.add_constructor(f"{_TAG}{_name}", _Loader.yaml_constructors[f"{_TAG}{_plain}"])
