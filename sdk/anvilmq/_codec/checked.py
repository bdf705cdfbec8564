"""Encodes a payload or result, and checks it by decoding it as the receiver will."""

from __future__ import annotations

import contextlib
import functools
import logging
import typing
from collections.abc import Callable
from typing import Any, Literal

import msgspec

from anvilmq import _codec, errors
from anvilmq._codec import decoders, differences
from anvilmq._codec.differences import Difference, Kind

_log = logging.getLogger("anvilmq.payloads")


class CheckedEncoder:
    """Encodes either the payloads or the results of one job type.

    A value is always rejected if encoding would lose information. Existing programs may rely on
    other conversions, such as a tuple that arrives as a list, so those are rejected only in strict
    mode and are otherwise logged once.
    """

    def __init__(
        self,
        role: Literal["payload", "result"],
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
        return decoders.decoder(self._annotation)

    @functools.cached_property
    def _union_members(self) -> list[Any]:
        """The members of every union in the annotation, at any depth."""
        members: list[Any] = []
        annotations = [self._annotation]
        for annotation in annotations:
            members += decoders.union_members(annotation)
            children = [*typing.get_args(annotation), getattr(annotation, "__value__", Any)]
            with contextlib.suppress(NameError):
                children += decoders.field_types(annotation).values()
            annotations += [child for child in children if child not in annotations]
        return members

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
        try:
            changes = list(differences.find(value, received))
        except RecursionError as error:
            raise errors.PayloadInvalid("$", "the value is nested too deeply") from error
        for change in changes:
            self._reject_loss(change, data)
        self._expects_conversion = not self.strict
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
        # NaN and infinity are normally encoded as null. If there is no null, a custom serializer
        # has preserved them.
        if change.kind is Kind.KEY_COLLISION or (
            change.kind is Kind.NOT_FINITE and b"null" in data
        ):
            raise errors.PayloadInvalid(change.path, change.message)
        if change.kind is Kind.CLASS and change.sent_type in self._union_members:
            remedy = "Add a Literal field that distinguishes the members of the union"
            raise errors.PayloadInvalid(change.path, f"{change.message}. {remedy}")
        # A result only gets a warning, because the work that produced it is done.
        if change.kind is Kind.CLASS and self._role == "payload":
            remedy = "Declare its class in the handler's annotation, or convert it"
            raise errors.PayloadInvalid(change.path, f"{change.message}. {remedy}")


@functools.lru_cache(maxsize=1_024)
def _warn_once(role: str, job_name: str, message: str) -> None:
    remedy = "Use Anvil(strict_payloads=True) to locate and reject such values."
    _log.warning("payload_changed: in the %s of %s, %s. %s", role, job_name, message, remedy)
