"""Writes YAML that PyYAML, kubectl and YAML 1.2 parsers all read the same way."""

import re
from typing import Any

import yaml


class _Dumper(yaml.SafeDumper):
    pass


def _represent_str(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    # PyYAML would leave `y` and `1e3` unquoted, but other parsers read them as a boolean and a number.
    needs_quotes = re.match(r"[-+.0-9]|[yYnN]$", text) or not text.isprintable()
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style='"' if needs_quotes else None)


_Dumper.add_representer(str, _represent_str)


def dump(value: Any) -> str:
    """Return a JSON-compatible value as a YAML document, without folding long lines."""
    return yaml.dump(value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=float("inf"))
