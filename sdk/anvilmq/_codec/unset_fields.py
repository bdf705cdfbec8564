"""Keeps the `model_fields_set` of pydantic models across JSON.

Every field is written, because handlers in other languages and a graph's references expect all of
them, and because a default from a factory must not be computed again. A field that was not set is
marked by a tab between its key and the colon. That is insignificant whitespace, which no JSON
formatter writes and no string can contain. Other readers therefore ignore it, and it stays with its
model when the broker copies one part of a result into a payload.
"""

import dataclasses
import enum
import functools
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import Any, Final

import msgspec

from anvilmq_common.jobs import UNSET_MARK

_SUFFIX: Final = "\0"
"""Ends the key of an unset field in parsed JSON, which has lost its whitespace."""
_SUFFIX_JSON: Final = b'\\u0000":'
_SCALARS: Final = frozenset({type(None), bool, int, float, str})
_split_object: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_split_array: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode


def mark(value: Any, data: bytes) -> bytes:
    """Mark the unset fields in `data`, which is the JSON of `value`."""
    if not _has_unset(value):
        return data
    value = _without_root(value)
    if data.startswith(b"["):
        items = [bytes(item) for item in _split_array(data)]
        if len(children := _items(value)) != len(items):
            return data  # A custom serializer has changed the structure.
        return b"[%s]" % b",".join(map(mark, children, items, strict=True))
    if not data.startswith(b"{"):
        return data
    members = _split_object(data)
    unset = _unset_names(value)
    written = []
    for key, (name, child) in zip(members, _members(value, list(members)), strict=True):
        key_json = msgspec.json.encode(key)
        start = key_json[:-1] + UNSET_MARK if name in unset else key_json + b":"
        written.append(start + mark(child, bytes(members[key])))
    return b"{%s}" % b",".join(written)


def decode(data: bytes, decode_json: Callable[[bytes], Any]) -> Any:
    """Decode JSON that has marks, and make the marked fields unset again."""
    parsed = msgspec.json.decode(data.replace(UNSET_MARK, _SUFFIX_JSON))
    try:
        value = decode_json(data)
    except ValueError, msgspec.ValidationError:
        # Pydantic does not validate a default, so `title: str = None` accepts no explicit null.
        value = decode_json(msgspec.json.encode(_without_marks(parsed, drop_nulls=True)))
    _restore(value, parsed)
    return value


def _has_unset(value: Any) -> bool:
    if type(value) in _SCALARS:
        return False
    return bool(_unset_names(value)) or any(map(_has_unset, _items(value)))


def _unset_names(value: Any) -> AbstractSet[str]:
    given = getattr(value, "__pydantic_fields_set__", None)
    if given is None:
        return frozenset()
    unset: set[str] = type(value).__pydantic_fields__.keys() - given
    return unset


def _restore(value: Any, parsed: Any) -> None:
    value = _without_root(value)
    if isinstance(parsed, list):
        children = _in_order(value, parsed) if isinstance(value, AbstractSet) else _items(value)
        for child, item in zip(children, parsed, strict=False):
            if isinstance(item, (dict, list)):
                _restore(child, item)
    elif isinstance(parsed, dict):
        keys = [key.removesuffix(_SUFFIX) for key in parsed]
        for (key, item), (name, child) in zip(parsed.items(), _members(value, keys), strict=True):
            if key.endswith(_SUFFIX) and name in getattr(value, "__pydantic_fields_set__", ()):
                _unset(value, name, item)
            if isinstance(item, (dict, list)):
                _restore(child, item)


def _unset(model: Any, name: str, parsed: Any) -> None:
    field = type(model).__pydantic_fields__[name]
    model.__pydantic_fields_set__.discard(name)
    if model.__dict__.get(name) is field.default:
        return
    if field.validate_default or model.model_config.get("validate_default"):
        return
    # Validators have now seen the default, which they skipped in the sender.
    default = field.default.value if isinstance(field.default, enum.Enum) else field.default
    if type(default) in _SCALARS and type(default) is type(parsed) and default == parsed:
        model.__dict__[name] = field.default


def _in_order(items: AbstractSet[Any], parsed: list[Any]) -> list[Any]:
    """Return the items of a set in the order of their JSON, which the set has forgotten."""
    by_json = {}
    for item in items:
        for by_alias in (False, True):
            by_json[_canonical(item, by_alias=by_alias)] = item
    return [by_json.get(_canonical(_without_marks(item), by_alias=False)) for item in parsed]


def _canonical(value: Any, *, by_alias: bool) -> bytes:
    from pydantic_core import to_jsonable_python

    plain = to_jsonable_python(value, by_alias=by_alias, serialize_unknown=True)
    return msgspec.json.encode(plain, order="sorted")


def _without_marks(parsed: Any, *, drop_nulls: bool = False) -> Any:
    if isinstance(parsed, list):
        return [_without_marks(item, drop_nulls=drop_nulls) for item in parsed]
    if not isinstance(parsed, dict):
        return parsed
    return {
        key.removesuffix(_SUFFIX): _without_marks(item, drop_nulls=drop_nulls)
        for key, item in parsed.items()
        if not (drop_nulls and item is None and key.endswith(_SUFFIX))
    }


def _without_root(value: Any) -> Any:
    while getattr(value, "__pydantic_root_model__", False):
        value = value.root
    return value


def _items(value: Any) -> list[Any]:
    """Return the items of a collection, or the values of an instance's fields."""
    if isinstance(value, (list, tuple, deque, set, frozenset)):
        return list(value)
    if isinstance(value, Mapping):
        return list(value.values())
    cls: Any = type(value)
    fields = [getattr(value, name, None) for name in _field_names(cls)]
    extra = getattr(value, "__pydantic_extra__", None) or {}
    return [*fields, *extra.values()]


@functools.lru_cache(maxsize=1_024)
def _field_names(cls: Any) -> list[str]:
    if hasattr(cls, "__pydantic_fields__"):
        return list(cls.__pydantic_fields__)
    if issubclass(cls, msgspec.Struct):
        return list(cls.__struct_fields__)
    if dataclasses.is_dataclass(cls):
        return [field.name for field in dataclasses.fields(cls)]
    return [field.name for field in getattr(cls, "__attrs_attrs__", ())]


def _members(value: Any, keys: list[str]) -> list[tuple[str, Any]]:
    """Return the name and the value of the field that each key of a JSON object stands for."""
    if isinstance(value, Mapping):
        by_key = _with_generated_aliases({key: key for key in value}, keys)
        if len(value) == len(keys) and not all(key in by_key for key in keys):
            # The keys are not strings in Python.
            return list(zip(keys, value.values(), strict=True))
        return [(key, value.get(by_key.get(key))) for key in keys]
    extra = getattr(value, "__pydantic_extra__", None) or {}
    cls: Any = type(value)
    names = names_of_keys(cls, tuple(keys))
    return [
        (name, getattr(value, name, None) if name else extra.get(key))
        for key, name in zip(keys, names, strict=True)
    ]


@functools.lru_cache(maxsize=1_024)
def names_of_keys(cls: Any, keys: tuple[str, ...]) -> list[str]:
    """Return the field that each key stands for, or an empty string if it stands for none."""
    names = _field_names(cls)
    by_name = dict(zip(names, names, strict=True))
    by_alias = dict(zip(_aliases(cls, names), names, strict=True))
    # One field's alias can be another field's name, so decide for the whole object.
    by_key = max(by_alias, by_name, key=lambda mapping: len(mapping.keys() & keys))
    by_key = _with_generated_aliases(by_key, keys)
    return [by_key.get(key, "") for key in keys]


def _with_generated_aliases(by_key: dict[Any, Any], keys: Iterable[str]) -> dict[Any, Any]:
    """Add the keys to which a model's alias generator has renamed the fields of a nested class."""
    unknown = [key for key in keys if key not in by_key]
    if not unknown:
        return by_key
    by_letters = {_letters(key): name for key, name in by_key.items() if isinstance(key, str)}
    renamed = {key: by_letters[_letters(key)] for key in unknown if _letters(key) in by_letters}
    return by_key | renamed


def _letters(key: str) -> str:
    return key.replace("_", "").replace("-", "").lower()


def _aliases(cls: Any, names: list[str]) -> Iterable[str]:
    if issubclass(cls, msgspec.Struct):
        return list(cls.__struct_encode_fields__)
    fields = getattr(cls, "__pydantic_fields__", {})
    return [getattr(fields.get(name), "serialization_alias", None) or name for name in names]
