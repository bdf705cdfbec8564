"""Encodes a payload or result, and checks it by decoding it as the receiver will."""

from __future__ import annotations

import functools
import logging
import types
import typing
from collections.abc import Callable
from typing import Any, Final, Literal

import msgspec

from anvilmq import _codec, errors
from anvilmq._codec import declared_types, decoders, differences
from anvilmq._codec.differences import Difference, Kind

_PLAIN_TYPES: Final = (Any, object, types.UnionType, type(None), bool, int, float, str, list, dict)

_log = logging.getLogger("anvilmq.payloads")


class CheckedEncoder:
    """Encodes either the payloads or the results of one job type.

    A value is rejected if encoding would lose information, or if it has its declared type and would
    still change. Where no type is declared, the receiver gets plain JSON, such as a list for a
    tuple. Those conversions are rejected only in strict mode, and are otherwise logged once.
    """

    def __init__(
        self,
        role: Literal["payload", "result", "step"],
        job_name: str,
        annotation: Callable[[], Any],
        *,
        strict: bool,
    ) -> None:
        self._role = role
        self._job_name = job_name
        self._resolve_annotation = annotation
        self.strict = strict
        self._expects_conversion = False

    def encode(self, value: object, codec: _codec.Codec | None) -> tuple[bytes, str]:
        """Return the serialized value and its content type, or raise PayloadInvalid."""
        data, content_type = _codec.encode(value)
        if content_type == _codec.JSON or self.strict:
            try:
                unchanged = content_type == _codec.JSON and self._matches(value, data)
            except Exception:  # noqa: BLE001 - the full check reports the error
                unchanged = False
            if not unchanged:
                self._check(value, data, content_type)
        return codec.encode(data, content_type) if codec is not None else (data, content_type)

    @functools.cached_property
    def _annotation(self) -> Any:
        try:
            annotation = self._resolve_annotation()
        except TypeError:
            if self.strict:
                raise
            # The annotation cannot be resolved, for example because it is imported under
            # `if TYPE_CHECKING`.
            return Any
        # A receiver that declares bytes parses the data itself.
        return Any if annotation is bytes and not self.strict else annotation

    @functools.cached_property
    def _decode(self) -> decoders.Decoder:
        return decoders.document_decoder(self._annotation)

    @functools.cached_property
    def _is_untyped(self) -> bool:
        """Whether the annotation declares nothing that plain JSON could differ from."""
        parts = (self._annotation, *declared_types.parts(self._annotation))
        return all(
            declared_types.is_alias(part) or declared_types.class_of(part) in _PLAIN_TYPES
            for part in parts
        )

    def _matches(self, value: object, data: bytes) -> bool:
        received = self._decode(data)
        if received == value:
            return True
        # Without a declared type, instances and UUIDs arrive as dicts and strings. Accept that
        # here, because the field-by-field comparison is slow. A NaN fails the first comparison, and
        # colliding keys fail the second.
        return (
            self._expects_conversion
            and received == msgspec.to_builtins(value)
            and msgspec.json.encode(received) == data
        )

    def _check(self, value: object, data: bytes, content_type: str) -> None:
        annotation, failure = self._annotation, None
        try:
            received = _codec.decode(data, content_type, annotation)
        except Exception as error:  # noqa: BLE001 - validators are user code
            failure = (
                error
                if isinstance(error, errors.PayloadInvalid)
                else errors.PayloadInvalid("$", repr(error))
            )
            received = _codec.decode(data, content_type, typing.cast("type[Any]", Any))
        declared = [annotation] if failure is None else []
        try:
            changes = list(differences.find(value, received, declared))
        except RecursionError as error:
            raise errors.PayloadInvalid("$", "the value is nested too deeply") from error
        for change in changes:
            self._reject_loss(change, data)
        self._expects_conversion = not self.strict and (self._role == "result" or self._is_untyped)
        if failure is not None:
            is_declared_model = type(value) is annotation and hasattr(value, "model_validate")
            if self.strict or (is_declared_model and self._role == "payload"):
                raise failure
            _warn_once(self._role, self._job_name, "the value does not match its declared type")
        elif changes and self.strict:
            raise errors.PayloadInvalid(
                changes[0].path, f"{changes[0].message}. Declare its exact type, or convert it"
            )
        elif changes and changes[0].kind is not Kind.REPRESENTATION:
            _warn_once(self._role, self._job_name, changes[0].message)

    def _reject_loss(self, change: Difference, data: bytes) -> None:
        _reject_unrepresentable(change, data)
        if change.kind is Kind.CLASS and change.is_declared:
            remedy = "Add a Literal field that distinguishes the members of the union"
        elif self._role == "result":
            return  # Rejecting it would fail a job whose work is done.
        elif change.kind is Kind.CLASS:
            remedy = "Declare its class in the annotation, or convert it"
        elif change.is_declared:
            remedy = (
                "Declare types that JSON can tell apart, and use validators that accept their own "
                "output unchanged"
            )
        else:
            return
        raise errors.PayloadInvalid(change.path, f"{change.message}. {remedy}")


def encode_untyped(value: object) -> tuple[bytes, str]:
    """Like `_codec.encode`, but reject a value that JSON cannot represent."""
    data, content_type = _codec.encode(value)
    if content_type == _codec.JSON:
        check_untyped(value, data)
    return data, content_type


def check_untyped(value: object, data: bytes) -> None:
    """Raise PayloadInvalid if the JSON of a value that has no declared type lacks a part of it."""
    for change in differences.find(value, msgspec.json.decode(data), []):
        _reject_unrepresentable(change, data)


def _reject_unrepresentable(change: Difference, data: bytes) -> None:
    # NaN and infinity are normally encoded as null. If there is no null, a custom serializer has
    # preserved them.
    if change.kind is Kind.KEY_COLLISION or (change.kind is Kind.NOT_FINITE and b"null" in data):
        raise errors.PayloadInvalid(change.path, change.message)


@functools.lru_cache(maxsize=1_024)
def _warn_once(role: str, job_name: str, message: str) -> None:
    remedy = "Use Anvil(strict_payloads=True) to locate and reject such values."
    subject = "result" if role == "step" else role
    _log.warning("payload_changed: in the %s of %s, %s. %s", subject, job_name, message, remedy)
