"""Generates the source of random type annotations, and of values that have those types."""

import itertools
import random
import sys
import types
from collections.abc import Callable
from dataclasses import dataclass, replace

HEADER = """
import enum
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple, NewType, NotRequired, TypedDict
from uuid import UUID, uuid4

import msgspec
from pydantic import BaseModel, Field, JsonValue, RootModel
from pydantic.alias_generators import to_camel

class Color(enum.Enum):
    RED = "red"

@dataclass
class Box[T]:
    content: T

@dataclass
class Problem:
    message: str

class Page[T](BaseModel):
    entries: list[T]
    cursor: str | None = None

class Tag(BaseModel, frozen=True):
    label: str
    weight: int = 1

UserId = NewType("UserId", int)
type Outcome[T] = Box[T] | Problem
type Pairs[K, V] = list[tuple[V, K]]
type Tree[T] = Box[T] | list[Tree[T]]
type Json = dict[str, Json] | list[Json] | str | float | int | bool | None
"""
JSON_VALUES = ["{'a': [{'b': 1, 'c': None}, 2.5, True]}", "[[], {}, 'x']", "2**60 + 1", "None"]
JSON_FORMS = "object array string number boolean null"
LEAVES = [
    ("int", "number", ["0", "-7", "2**53 + 1"]),
    ("float", "number", ["0.5", "3.0", "1e300"]),
    ("bool", "boolean", ["True", "False"]),
    ("str", "string", ["''", "'abcd'", "'2030-01-02'", "'é\"\\t:'"]),
    ("bytes", "string", ["b''", "b'abcd'"]),
    ("UUID", "string", ["UUID(int=7)"]),
    ("Decimal", "string number", ["Decimal('19.90')"]),
    ("date", "string", ["date(2030, 1, 2)"]),
    ("datetime", "string", ["datetime(2030, 1, 2, 3, 4, 5, 6, UTC)"]),
    ("timedelta", "string", ["timedelta(days=2, seconds=1)"]),
    ("Color", "string", ["Color.RED"]),
    ("UserId", "number", ["UserId(4)"]),
    ("Literal['pdf', 'docx']", "string", ["'pdf'", "'docx'"]),
    ("set[int]", "array", ["set()", "{1, 2}"]),
    ("frozenset[Tag]", "array", ["frozenset({Tag(label='a'), Tag(label='b', weight=1)})"]),
    ("Json", JSON_FORMS, JSON_VALUES),
    ("JsonValue", JSON_FORMS, JSON_VALUES),
]
_module_numbers = itertools.count()


@dataclass(frozen=True)
class Type:
    """An annotation, with a function that returns the source of a random value.

    Attributes:
        forms: The JSON types that its values can have. A class has a form of its own, because its
            field names identify it.
        may_be_refused: Whether JSON cannot represent some of its values, or tell them apart.
    """

    source: str
    value: Callable[[], str]
    forms: frozenset[str]
    may_be_refused: bool = False


def _overlap(first, second):
    """Return whether values of two types can have the same JSON."""
    if first.forms & second.forms:
        return True
    return any(
        "object" in one.forms and any(form.startswith("class") for form in other.forms)
        for one, other in ((first, second), (second, first))
    )


class Generator:
    """Generates types, and collects the definitions that they need."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.definitions = []
        self._numbers = itertools.count()
        self._in_model = False

    def load(self):
        """Return a module with the definitions."""
        module = types.ModuleType(f"generated_types_{next(_module_numbers)}")
        sys.modules[module.__name__] = module
        exec("\n".join([HEADER, *self.definitions]), vars(module))
        return module

    def type(self, depth):
        if depth == 0:
            return self._leaf()
        kinds = [self._container, self._union, self._alias, self._generic, self._model]
        kinds += [self._record, self._record_and_extension, self._recursive_alias]
        if self.random.random() < 0.06:
            return self._lossy()
        return self.random.choice(kinds)(self.random.randrange(depth))

    def _name(self, prefix):
        return f"{prefix}{next(self._numbers)}"

    def _several(self, item):
        return "".join(f"{item.value()}, " for _ in range(self.random.randrange(3)))

    def _leaf(self):
        source, forms, values = self.random.choice(LEAVES)
        return Type(source, lambda: self.random.choice(values), frozenset(forms.split()))

    def _lossy(self):
        name = self._name("Base")
        self.definitions.append(
            f"@dataclass\nclass {name}:\n    total: int\n"
            f"@dataclass\nclass {name}Child({name}):\n    percent: int\n"
            f"@dataclass\nclass {name}Twin:\n    total: int\n"
            f"@dataclass\nclass {name}Doubled:\n    total: int\n"
            "    def __post_init__(self):\n        self.total *= 2\n"
        )
        source, value = self.random.choice(
            [
                ("float", "float('nan')"),
                (name, f"{name}Child(1, 2)"),
                (f"{name} | {name}Twin", f"{name}Twin(1)"),
                (f"{name}Doubled", f"{name}Doubled(1)"),
                ("str | UUID", "UUID(int=7)"),
                ("list[int] | tuple[int, ...]", "(1, 2)"),
            ]
        )
        return Type(source, lambda: value, frozenset(JSON_FORMS.split()), may_be_refused=True)

    def _container(self, depth):
        item = self.type(depth)
        source, form, value = self.random.choice(
            [
                ("list[{}]", "array", lambda: f"[{self._several(item)}]"),
                ("tuple[{}, ...]", "array", lambda: f"({self._several(item)})"),
                ("tuple[int, {}]", "array", lambda: f"(1, {item.value()})"),
                ("dict[str, {}]", "object", lambda: f"{{'key': {item.value()}}}"),
                ("dict[int, {}]", "object", lambda: f"{{2: {item.value()}, 1: {item.value()}}}"),
            ]
        )
        return Type(source.format(item.source), value, frozenset([form]), item.may_be_refused)

    def _union(self, depth):
        none = Type("None", lambda: "None", frozenset(["null"]))
        first = self.type(depth)
        if "None" not in first.source and self.random.random() < 0.3:
            return self._either(first, none)
        return self._either(first, self.type(depth))

    def _either(self, first, second):
        members = self.random.sample([first, second], 2)
        return Type(
            " | ".join(member.source for member in members),
            lambda: self.random.choice(members).value(),
            first.forms | second.forms,
            first.may_be_refused or second.may_be_refused or _overlap(first, second),
        )

    def _alias(self, depth):
        return self._aliased(self.type(depth))

    def _aliased(self, target):
        name = self._name("Alias")
        template = self.random.choice(["{}", "{}", "Annotated[{}, 'note']"])
        self.definitions.append(f"type {name} = {template.format(target.source)}")
        return replace(target, source=name)

    def _recursive_alias(self, depth):
        item = self._record(depth, kinds=["dataclass"])
        name = self._name("Nested")
        reference = self.random.choice([name, repr(name)])
        self.definitions.append(f"type {name} = {item.source} | list[{reference}]")
        shapes = ["{}", "[{}]", "[[], [[{}]]]"]
        return Type(
            name,
            lambda: self.random.choice(shapes).format(item.value()),
            item.forms | {"array"},
            item.may_be_refused,
        )

    def _generic(self, depth):
        source, forms, shapes = self.random.choice(
            [
                ("Box[{}]", ["class Box"], ["Box({})"]),
                ("Outcome[{}]", ["class Box"], ["Box({})", "Problem('no')"]),
                ("Pairs[int, {}]", ["array"], ["[({}, 1)]"]),
                ("Tree[{}]", ["class Box", "array"], ["Box({})", "[[Box({})], []]"]),
            ]
        )
        item = self.type(depth)
        return Type(
            source.format(item.source),
            lambda: self.random.choice(shapes).format(item.value()),
            frozenset(forms),
            item.may_be_refused,
        )

    def _model_field(self, depth):
        was_in_model = self._in_model
        self._in_model = True
        item = self.type(depth)
        self._in_model = was_in_model
        return item

    def _model(self, depth):
        item = self._model_field(depth)
        name = self._name("Model")
        if self.random.random() < 0.15:
            self.definitions.append(f"class {name}(RootModel[{item.source}]): ...")
            return replace(item, source=name, value=lambda: f"{name}({item.value()})")
        if self.random.random() < 0.15:
            self.definitions.append(f"{name} = Page[{item.source}]")
            forms = frozenset(["class Page"])
            return Type(
                name, lambda: f"{name}(entries=[{self._several(item)}])", forms, item.may_be_refused
            )
        camel_case = "alias_generator=to_camel"
        config = self.random.choice(
            ["", "extra='forbid'", camel_case, f"{camel_case}, serialize_by_alias=True"]
        )
        optional = {
            "new_owner": ("str | None = None", ["None", "'legal'"]),
            "page_size": ("int = Field(20, alias='limit')", ["20", "5"]),
            "trace_id": ("UUID = Field(default_factory=uuid4)", ["UUID(int=1)"]),
            "main_tag": ("Tag = Tag(label='none')", ["Tag(label='a')"]),
            "new_title": ("str = None", ["'Final'"]),
        }
        chosen = self.random.sample(sorted(optional), self.random.randrange(4))
        lines = [f"{name.lower()}: {item.source}"]
        lines += [f"{field}: {optional[field][0]}" for field in chosen]
        self.definitions.append(
            f"class {name}(BaseModel, validate_by_name=True, {config}):\n    "
            + "\n    ".join(lines)
        )

        def value():
            given = [field for field in chosen if self.random.random() < 0.5]
            arguments = [f"{field}={self.random.choice(optional[field][1])}" for field in given]
            return f"{name}({name.lower()}={item.value()}, {', '.join(arguments)})"

        return Type(name, value, frozenset([f"class {name}"]), item.may_be_refused)

    def _record(self, depth, kinds=("dataclass", "dict", "tuple", "struct"), fields=None):
        # Pydantic does not accept a msgspec struct as the type of a field.
        kind = self.random.choice([one for one in kinds if one != "struct" or not self._in_model])
        name = self._name("Record")
        fields = fields or {f"the_{name.lower()}": self.type(depth)}
        header = {
            "dataclass": f"@dataclass\nclass {name}:",
            "dict": f"class {name}(TypedDict):",
            "tuple": f"class {name}(NamedTuple):",
            "struct": f"class {name}(msgspec.Struct, rename='camel'):",
        }[kind]
        lines = [f"{field}: {item.source}" for field, item in fields.items()]
        if kind == "dict":
            lines += [f"{self._name('note')}: NotRequired[str]" for _ in range(len(fields) ** 2)]
        self.definitions.append("\n    ".join([header, *lines]))

        def value():
            arguments = ", ".join(f"{field}={item.value()}" for field, item in fields.items())
            return f"{name}({arguments})"

        form = "array" if kind == "tuple" else f"class {name}"
        may_be_refused = any(item.may_be_refused for item in fields.values())
        return Type(name, value, frozenset([form]), may_be_refused)

    def _record_and_extension(self, depth):
        """Return a union of two classes, one of which has all of the other's fields."""
        kinds = [
            self.random.choice(["dataclass", "dict", "dataclass" if self._in_model else "struct"])
        ]
        shared = {self._name("order_id"): self.type(depth)}
        small = self._record(depth, kinds, shared)
        large = self._record(depth, kinds, shared | {"in_cents": self._leaf()})
        if self.random.random() < 0.5:
            return self._either(self._aliased(small), self._aliased(large))
        return self._either(small, large)
