"""Prints command results in the format selected with --output.

The json, jsonl, yaml and name formats are stable. The table and wide formats can change between
releases.
"""

from __future__ import annotations

import copy
import enum
import json
import re
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec

from anvilmq.rpc import proto_values
from anvilmq_cli.output import tables
from anvilmq_cli.output.terminal import Terminal

if TYPE_CHECKING:
    from google.protobuf.message import Message


class Format(enum.StrEnum):
    """An output format."""

    TABLE = "table"
    WIDE = "wide"
    JSON = "json"
    JSONL = "jsonl"
    YAML = "yaml"
    NAME = "name"

    @property
    def is_table(self) -> bool:
        """Whether this is a table format rather than a machine-readable one."""
        return self in {Format.TABLE, Format.WIDE}


_MAX_BUFFERED: Final = 2_000


class View[M: "Message"](msgspec.Struct, frozen=True):
    """Defines the table columns, detail fields and `-o name` value for a message type."""

    columns: Sequence[tables.Column[M]]
    name: Callable[[M], str]
    details: Callable[[M], Sequence[tuple[str, str]]] = lambda _: ()


class Printer:
    """Prints results to stdout in one format."""

    def __init__(self, terminal: Terminal, format: Format, *, decode: bool = False) -> None:
        self._decode = decode
        self._terminal = terminal
        self.format = format

    def one[M: Message](self, item: M, view: View[M]) -> None:
        """Print a single resource."""
        match self.format:
            case Format.TABLE | Format.WIDE:
                tables.print_details(self._terminal, view.details(item))
            case Format.NAME:
                self._terminal.out(view.name(item))
            case _:
                self.message(item)
                if _has_unknown_fields(item):
                    self._terminal.note(
                        "warning: the output omits fields that this CLI does not know, so applying it would remove "
                        "them; upgrade the CLI to the broker's version"
                    )

    def value(self, value: Any) -> None:
        """Print a JSON-compatible value as JSON or YAML."""
        self._terminal.write(self.text(value))

    def text(self, value: Any) -> str:
        """Format a JSON-compatible value as JSON or YAML."""
        if self.format is Format.YAML:
            from anvilmq_manifests import yaml_text

            return yaml_text.dump(value)
        text = json.dumps(
            value, ensure_ascii=False, indent=None if self.format is Format.JSONL else 2
        )
        # JSON allows unescaped C1 control characters, but terminals act on them.
        return re.sub("[\x7f-\x9f]", lambda match: f"\\u{ord(match[0]):04x}", text) + "\n"

    def message(self, message: Message) -> None:
        """Print a protobuf message as JSON or YAML."""
        self.value(self.as_json(message))

    def as_json(self, message: Message) -> dict[str, Any]:
        """Convert a message to protobuf JSON, decoding its payloads if --decode is set."""
        from google.protobuf import json_format

        fields = json_format.MessageToDict(message)
        if self._decode:
            proto_values.decode_payloads(message, fields)
        return fields

    def ids(self, ids: Iterable[str], response: Message) -> None:
        """Print the IDs of new resources, or the whole response in JSON and YAML output."""
        if self.format.is_table or self.format is Format.NAME:
            for resource_id in ids:
                self._terminal.out(resource_id)
        else:
            self.message(response)

    def many[M: Message](self, items: Iterable[M], view: View[M]) -> None:
        """Print a complete list."""
        listing = self.listing(view)
        listing.add(items)
        listing.end("")

    def listing[M: Message](self, view: View[M], *, detailed: bool = False) -> Listing[M]:
        """Start a list that is filled one page at a time. With `detailed`, each item's fields
        replace the table.
        """
        return Listing(self, self._terminal, view, detailed=detailed)


class Listing[M: "Message"]:
    """Prints a paged list. A long one is printed in parts, so that its length does not affect
    memory use.
    """

    def __init__(
        self, printer: Printer, terminal: Terminal, view: View[M], *, detailed: bool = False
    ) -> None:
        self._detailed = detailed
        self._printer = printer
        self._terminal = terminal
        self._view = view
        self._table = tables.Table(
            terminal, [one for one in view.columns if not one.wide or printer.format is Format.WIDE]
        )
        self._buffered: list[M] = []
        self._has_started = False
        self._related: dict[str, list[dict[str, Any]]] = {}

    def add_related(self, key: str, messages: Iterable[Message]) -> None:
        """Add messages to another list, which follows the items in JSON and YAML."""
        for message in messages:
            self._related.setdefault(key, []).append(self._printer.as_json(message))

    def add(self, items: Iterable[M]) -> None:
        """Add the items of one page."""
        self._buffered.extend(items)
        if len(self._buffered) >= _MAX_BUFFERED or self._printer.format in {
            Format.JSONL,
            Format.NAME,
        }:
            self._flush()

    def end(self, next_page_token: str) -> None:
        """Finish the list. The token is empty if there are no more pages."""
        self._flush()
        output_format = self._printer.format
        ending = {**self._related, "nextPageToken": next_page_token}
        if output_format not in {Format.JSON, Format.YAML}:
            if output_format.is_table and not self._has_started and not self._related:
                self._terminal.note("no results")
            if next_page_token:
                self._terminal.note(
                    f"more results are available; use --all or --page-token {next_page_token}"
                )
        elif not self._has_started:
            self._printer.value({"items": [], **ending})
        elif output_format is Format.JSON:
            self._terminal.write("\n  ]," + self._printer.text(ending).removeprefix("{"))
        else:
            self._printer.value(ending)

    def _flush(self) -> None:
        items, self._buffered = self._buffered, []
        if self._printer.format.is_table and not self._detailed:
            self._table.print(items)
            self._has_started |= bool(items)
            return
        for item in items:
            self._print_item(item)
            self._has_started = True

    def _print_item(self, item: M) -> None:
        printer, write = self._printer, self._terminal.write
        if printer.format is Format.JSON:
            text = printer.text(printer.as_json(item)).rstrip().replace("\n", "\n    ")
            write(f",\n    {text}" if self._has_started else f'{{\n  "items": [\n    {text}')
        elif printer.format is Format.YAML:
            printer.value(
                [printer.as_json(item)] if self._has_started else {"items": [printer.as_json(item)]}
            )
        else:
            if self._has_started and printer.format.is_table:
                write("\n")
            printer.one(item, self._view)


def _has_unknown_fields(message: Message) -> bool:
    known = copy.deepcopy(message)
    known.DiscardUnknownFields()
    return known.ByteSize() < message.ByteSize()
