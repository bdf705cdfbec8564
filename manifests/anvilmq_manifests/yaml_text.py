"""Writes YAML that PyYAML, kubectl and YAML 1.2 parsers all read the same way."""

import re
from collections.abc import Iterable
from typing import Any, Final

import yaml

# libyaml escapes every character above U+FFFF, which would turn a script with an emoji into one
# quoted line. It gets a placeholder instead: a private-use character and six hexadecimal digits.
_MARKER: Final = "\ue000"
_NEEDS_PLACEHOLDER: Final = re.compile(f"[{_MARKER}\U00010000-\U0010ffff]")
_PLACEHOLDER: Final = re.compile(f"{_MARKER}([0-9a-f]{{6}})")
_UNLIMITED_WIDTH: Final = 2**31 - 1


class _Dumper(yaml.SafeDumper):
    pass


def _style(text: str) -> str | None:
    # PyYAML would leave `y` and `1e3` unquoted, but other parsers read them as a boolean and a
    # number.
    needs_quotes = re.match(r"[-+.0-9]|[yYnN]$", text) or not text.isprintable()
    return '"' if needs_quotes else None


def _represent_str(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=_style(text))


_Dumper.add_representer(str, _represent_str)


class _AsciiManifestDumper(yaml.CSafeDumper):
    def represent_str(self, data: str) -> yaml.ScalarNode:
        """Represent a string, as a literal block if it has several lines."""
        is_script = "\n" in data and data.replace("\n", "").isprintable()
        style = "|" if is_script else _style(data)
        return self.represent_scalar("tag:yaml.org,2002:str", data, style=style)


class _UnicodeManifestDumper(_AsciiManifestDumper):
    def represent_str(self, data: str) -> yaml.ScalarNode:
        """Represent a string, with placeholders for the characters that libyaml would escape."""
        node = super().represent_str(data)
        node.value = _NEEDS_PLACEHOLDER.sub(_to_placeholder, data)
        return node


_AsciiManifestDumper.add_representer(str, _AsciiManifestDumper.represent_str)
_UnicodeManifestDumper.add_representer(str, _UnicodeManifestDumper.represent_str)


def _to_placeholder(match: re.Match[str]) -> str:
    character = match[0]
    if character.isprintable() or character == _MARKER:
        return f"{_MARKER}{ord(character):06x}"
    return character  # An invisible character is easier to read as an escape.


def _from_placeholder(match: re.Match[str]) -> str:
    return chr(int(match[1], 16))


def dump_manifests(manifests: Iterable[Any], *, allow_unicode: bool) -> str:
    """Return YAML documents for people to edit, in which multi-line text keeps its line breaks."""
    text = yaml.dump_all(
        manifests,
        Dumper=_UnicodeManifestDumper if allow_unicode else _AsciiManifestDumper,
        sort_keys=False,
        allow_unicode=allow_unicode,
        width=_UNLIMITED_WIDTH,
    )
    return _PLACEHOLDER.sub(_from_placeholder, text)


def dump(value: Any) -> str:
    """Return a JSON-compatible value as a YAML document, without folding long lines."""
    return yaml.dump(value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=float("inf"))
