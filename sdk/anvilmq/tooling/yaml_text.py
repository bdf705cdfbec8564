"""Writes YAML that PyYAML, kubectl and YAML 1.2 parsers all read the same way."""

import re
from collections.abc import Iterable
from typing import Any

import yaml


class _Dumper(yaml.SafeDumper):
    pass


def _represent_str(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    # PyYAML would leave `y` and `1e3` unquoted, but other parsers read them as a boolean and a
    # number.
    needs_quotes = re.match(r"[-+.0-9]|[yYnN]$", text) or not text.isprintable()
    return dumper.represent_scalar(
        "tag:yaml.org,2002:str", text, style='"' if needs_quotes else None
    )


_Dumper.add_representer(str, _represent_str)


class _ManifestDumper(_Dumper):
    pass


def _represent_script(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    if "\n" in text and text.replace("\n", "").isprintable():
        return dumper.represent_scalar("tag:yaml.org,2002:str", text, style="|")
    return _represent_str(dumper, text)


_ManifestDumper.add_representer(str, _represent_script)


def dump_manifests(manifests: Iterable[Any], *, allow_unicode: bool) -> str:
    """Return YAML documents for people to edit, in which multi-line text keeps its line breaks."""
    return yaml.dump_all(
        manifests,
        Dumper=_ManifestDumper,
        sort_keys=False,
        allow_unicode=allow_unicode,
        width=float("inf"),
    )


def dump(value: Any) -> str:
    """Return a JSON-compatible value as a YAML document, without folding long lines."""
    return yaml.dump(value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=float("inf"))
