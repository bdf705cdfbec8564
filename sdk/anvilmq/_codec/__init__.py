"""Serialization of payloads and results.

Bytes are sent unchanged. Built-in types, dataclasses, typed dicts, msgspec structs and pydantic
models are sent as JSON. Unknown fields are ignored when decoding, so it is safe to add a field that
has a default.
"""

import re
import sys
from datetime import date, time
from typing import Any, Final, Protocol, cast

import msgspec

from anvilmq import errors
from anvilmq._codec import declared_types, decoders, models, unset_fields
from anvilmq_common import jobs
from anvilmq_common.jobs import UNAVAILABLE, UNSET_MARK

JSON: Final = "application/json"
BINARY: Final = jobs.BINARY
_TAB: Final = ord("\t")


class UnavailableResult(bytes):
    """The reason that a result was lost or truncated. It is stored in place of the result, and
    fails every reader.
    """


class Codec(Protocol):
    """Transforms serialized payloads, for example to encrypt or compress them. It must be
    thread-safe.
    """

    def encode(self, data: bytes, content_type: str) -> tuple[bytes, str]:
        """Return the transformed bytes and a content type of up to 128 bytes."""

    def decode(self, data: bytes, content_type: str) -> tuple[bytes, str]:
        """Reverse `encode`. Return data from other sources unchanged, and raise ValueError if it is
        corrupt.
        """


def encode(value: object) -> tuple[bytes, str]:
    """Return the serialized value and its content type, or raise PayloadInvalid. See also
    `checked.CheckedEncoder`.
    """
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value), UNAVAILABLE if isinstance(value, UnavailableResult) else BINARY
    try:
        return _ENCODER.encode(value), JSON
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise errors.PayloadInvalid(
            "$", f"{_name(type(value))} cannot be encoded: {error}"
        ) from error


def decode[T](data: bytes, content_type: str, type_: type[T], codec: Codec | None = None) -> T:
    """Deserialize `data` as `type_`, or raise PayloadInvalid.

    An empty content type means JSON, and empty data means JSON null. The type `bytes` accepts any
    content type.
    """
    if content_type in ("", JSON) and codec is None and type_ is not bytes:
        # Fast path for the common case.
        value: T = _decode_json(data, type_)
        return value
    if content_type == UNAVAILABLE:
        raise errors.PayloadInvalid(
            "$", f"it is not available, because {data.decode(errors='replace')}"
        )
    if codec is not None:
        try:
            data, content_type = codec.decode(data, content_type)
        except ValueError as error:
            raise errors.PayloadInvalid("$", str(error)) from error
    if declared_types.expand(type_) is bytes:
        return cast("T", data)
    if content_type == BINARY:
        for member in declared_types.plain_members(type_):
            if member in (Any, object, bytes, bytearray):
                return cast("T", bytearray(data) if member is bytearray else data)
        if not data:  # A reader that expects no bytes sees no result.
            return cast("T", _decode_json(data, type_))
    if content_type not in {"", JSON} and not content_type.startswith(f"{JSON};"):
        raise errors.PayloadInvalid(
            "$", f"cannot decode content type {content_type} as {_name(type_)}"
        )
    return cast("T", _decode_json(data, type_))


def encode_custom(value: object) -> object:
    """Convert a value that msgspec does not support, or raise TypeError."""
    if hasattr(value, "__pydantic_serializer__"):
        return msgspec.Raw(models.encode(value))
    # Like json.dumps, accept subclasses such as Django's SafeString and numpy.float64, and ignore
    # their overrides.
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    if isinstance(value, (date, time)):  # A subclass, as from pendulum or freezegun.
        return value.isoformat()
    if isinstance(value, getattr(sys.modules.get("django.utils.functional"), "Promise", ())):
        return str(value)  # Lazily translated text, or a lazy URL.
    raise TypeError(f"objects of type {_name(type(value))} are not JSON serializable")


_ENCODER: Final = msgspec.json.Encoder(enc_hook=encode_custom)
"""The encoder is stateless, so all threads share it."""


def _decode_json(data: bytes, type_: Any) -> Any:
    try:
        decoder = decoders.document_decoder(type_)
        # Looking for one byte is much faster than looking for the whole mark.
        if _TAB in data and UNSET_MARK in data:
            return unset_fields.decode(data, decoder)
        return decoder(data or b"null")
    except msgspec.ValidationError as error:
        path, message = _split_error_path(str(error))
        if not data:
            message += (
                ". The data is empty, so provide a value or add `| None` to the type annotation"
            )
        raise errors.PayloadInvalid(path, message) from error
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise errors.PayloadInvalid("$", f"invalid JSON: {error}") from error
    except ValueError as error:
        raise errors.PayloadInvalid("$", str(error)) from error


def _split_error_path(message: str) -> tuple[str, str]:
    """Extract the field path from a msgspec error, which exposes it only in the message."""
    match = re.fullmatch(r"(.*) - at `(?:key in )?(.*)`", message, re.DOTALL)
    return (match[2], match[1]) if match else ("$", message)


def _name(type_: object) -> str:
    return getattr(type_, "__qualname__", None) or str(type_)
