"""Serialization of payloads and results.

Bytes are sent unchanged. Built-in types, dataclasses, typed dicts, msgspec structs and pydantic models are sent as
JSON. Unknown fields are ignored when decoding, so it is safe to add a field that has a default.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable
from typing import Any, Final, Protocol, TypeVar, cast

import msgspec

from anvilmq import _pydantic, errors

T = TypeVar("T")

JSON: Final = "application/json"
BINARY: Final = "application/octet-stream"


class Codec(Protocol):
    """Transforms serialized payloads, for example to encrypt or compress them. It must be thread-safe."""

    def encode(self, data: bytes, content_type: str) -> tuple[bytes, str]:
        """Return the transformed bytes and a content type of up to 128 bytes."""

    def decode(self, data: bytes, content_type: str) -> tuple[bytes, str]:
        """Reverse `encode`. Return data from other sources unchanged, and raise ValueError if it is corrupt."""


def encode(value: object, codec: Codec | None = None) -> tuple[bytes, str]:
    """Return the serialized value and its content type, or raise PayloadInvalid."""
    data, content_type = _encode(value)
    return codec.encode(data, content_type) if codec is not None else (data, content_type)


def decode(data: bytes, content_type: str, type_: type[T], codec: Codec | None = None) -> T:
    """Deserialize `data` as `type_`, or raise PayloadInvalid.

    An empty content type means JSON, and empty data means JSON null. The type `bytes` accepts any content type.
    """
    if not content_type and codec is None and type_ is not bytes:
        # Fast path for the common case.
        value: T = _decode_json(data or b"null", type_)
        return value
    if codec is not None:
        try:
            data, content_type = codec.decode(data, content_type)
        except ValueError as error:
            raise errors.PayloadInvalid("$", str(error)) from error
    if type_ is bytes or (type_ is Any and content_type == BINARY):
        return cast("T", data)
    if content_type not in {"", JSON} and not content_type.startswith(f"{JSON};"):
        raise errors.PayloadInvalid("$", f"cannot decode content type {content_type} as {_name(type_)}")
    return cast("T", _decode_json(data or b"null", type_))


def _encode(value: object) -> tuple[bytes, str]:
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value), BINARY
    try:
        return _ENCODER.encode(value), JSON
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise errors.PayloadInvalid("$", f"{_name(type(value))} cannot be encoded: {error}") from error


def _encode_model(value: object) -> object:
    if not hasattr(value, "__pydantic_serializer__"):
        raise TypeError(f"objects of type {_name(type(value))} are not JSON serializable")
    return msgspec.Raw(_pydantic.encode(value))


_ENCODER: Final = msgspec.json.Encoder(enc_hook=_encode_model)
"""The encoder is stateless, so all threads share it."""


def _decode_json(data: bytes, type_: Any) -> Any:
    try:
        return _decoder(type_)(data)
    except msgspec.ValidationError as error:
        path, message = _split_error_path(str(error))
        raise errors.PayloadInvalid(path, message) from error
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise errors.PayloadInvalid("$", f"invalid JSON: {error}") from error
    except ValueError as error:
        raise errors.PayloadInvalid("$", str(error)) from error


@functools.lru_cache(maxsize=1_024)
def _decoder(type_: Any) -> Callable[[bytes], Any]:
    """Return a cached decoder. Creating one costs about as much as using it 100 times."""
    try:
        return msgspec.json.Decoder(type_, dec_hook=_decode_model).decode
    except TypeError:
        # msgspec does not support unions of custom types.
        if _pydantic.contains_model(type_):
            return _pydantic.decoder(type_)
        raise


def _decode_model(type_: type, value: object) -> object:
    if not hasattr(type_, "model_validate"):
        raise NotImplementedError(f"type {_name(type_)} cannot be decoded")
    return _pydantic.validate(type_, value)


def _split_error_path(message: str) -> tuple[str, str]:
    """Extract the field path from a msgspec error, which exposes it only in the message."""
    match = re.fullmatch(r"(.*) - at `(?:key in )?(.*)`", message, re.DOTALL)
    return (match[2], match[1]) if match else ("$", message)


def _name(type_: object) -> str:
    return getattr(type_, "__qualname__", None) or str(type_)
