"""Reads the token, query, key and body of a request. Invalid input always raises Problem."""

import base64
import hashlib
import re
from codecs import BOM_UTF8
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple
from urllib.parse import parse_qsl

import msgspec
from starlette.datastructures import Headers

from anvilmq import durations
from anvilmq_dashboard.web.problems import Problem, invalid

KEY_OPTIONS: Final = ("key", "keyHeader")
PARAMETER: Final = "param."
HEADER: Final = "header."
_PREFIXES: Final = (PARAMETER, HEADER)
_CREDENTIALS: Final = ("authorization", "proxy-authorization", "cookie")
_TOKEN: Final = re.compile(r"[ -~]{0,4096}")
_JSON_TYPE: Final = re.compile(r"(application/([^;]+\+)?json\s*(;.*)?)?", re.IGNORECASE)
_FORM_TYPE: Final = "application/x-www-form-urlencoded"
_Parameters = dict[str, msgspec.Raw] | None
"""Generated clients send null when they have no parameters."""


class Input(NamedTuple):
    """A request whose body has been read. `token_header` is the header in which a trusted proxy
    sends tokens.
    """

    path: Mapping[str, str]
    query: Mapping[str, str]
    headers: Headers
    body: bytes
    token_header: str

    def duration_ms(self, name: str) -> int:
        """Return a query parameter such as 30s, or 0 if it is not set."""
        try:
            return durations.parse_ms(self.query[name]) if name in self.query else 0
        except ValueError as error:
            raise invalid(name, str(error)) from None

    def key(self) -> str:
        """Return the idempotency key, or an empty string if the request has none.

        With `?key=body`, it is a hash of the body. Otherwise, it comes from the header that
        `?keyHeader` names, which is then required, or from the optional Idempotency-Key header.
        """
        if "key" in self.query:
            if self.query["key"] != "body" or "keyHeader" in self.query:
                raise invalid("key", "must be 'body', and cannot be combined with keyHeader")
            return hashlib.sha256(self.body).hexdigest()
        name = self.query.get("keyHeader", "Idempotency-Key")
        if not self._can_store(name):
            raise invalid(
                "keyHeader",
                "must name a header that identifies the delivery, such as X-Delivery-Id",
            )
        values = self.headers.getlist(name)
        if not values and "keyHeader" not in self.query:
            return ""
        if len(values) != 1 or not values[0]:
            raise invalid(
                name, "this header must be sent once, with a value that identifies the delivery"
            )
        return values[0]

    def payload(self) -> tuple[bytes, str]:
        """Return the body and its content type, which is empty for JSON."""
        content_type = self.headers.get("content-type", "").strip()
        if not self.body:
            return b"", ""
        if _JSON_TYPE.fullmatch(content_type):
            return self._json(), ""
        is_form = content_type.lower().startswith(_FORM_TYPE)
        if is_form and self.body.lstrip().startswith((b"{", b"[", b'"')):
            problem = "the body looks like JSON, but was sent as a form; send application/json, as curl --json does"
            raise invalid("Content-Type", problem)
        return self.body, content_type

    def parameters(self) -> str:
        """Return the parameters of a run as a JSON object.

        The body is an object of parameters, or with `?body=NAME`, the value of that one parameter.
        The query adds more: `param.NAME=TEXT`, `param.NAME:=JSON`, and `header.NAME=HEADER` for the
        value of a request header.
        """
        if "body" in self.query:
            values = {self.query["body"]: self._body_as_value()}
        else:
            values = self._body_as_parameters()
        for field, value in self.query.items():
            if field.startswith(HEADER):
                name = field.removeprefix(HEADER)
                data = msgspec.json.encode(self._header(field, value))
            elif field.startswith(PARAMETER):
                name = field.removeprefix(PARAMETER).removesuffix(":")
                # In `param.NAME:=JSON`, the colon is parsed as part of the field.
                is_json = field.endswith(":")
                data = value.encode() if is_json else msgspec.json.encode(value)
            else:
                continue
            if name in values:
                raise invalid(field, "this parameter already has a value; set it once")
            values[name] = _raw(data, field)
        return msgspec.json.encode(values, order="sorted").decode()

    def _body_as_value(self) -> msgspec.Raw:
        """Return the body as one JSON value. Other text becomes a string, and no body is null."""
        data, non_json_type = self.payload()
        if non_json_type:
            return _raw(_text(data), "body")
        return _raw(data or b"null", "body")

    def _body_as_parameters(self) -> dict[str, msgspec.Raw]:
        """Parse the body as a JSON object of parameters. An empty body or `null` has none."""
        if not self.body:
            return {}
        try:
            parameters: _Parameters = msgspec.json.decode(self._json(), type=_Parameters)
        except msgspec.ValidationError:
            raise invalid(
                "body", "must be a JSON object; to pass it as one parameter, add ?body=NAME"
            ) from None
        return parameters or {}

    def _header(self, field: str, name: str) -> str:
        """Return the value of the header `name`, which the query parameter `field` asks for.

        A missing header is an error, because falling back to the parameter's default could start
        the wrong work.
        """
        if not self._can_store(name):
            raise invalid(
                field, "must name a header that holds no credentials, such as X-GitHub-Event"
            )
        values = self.headers.getlist(name)
        if len(values) != 1:
            raise invalid(name, f"this header must be sent once, because {field} names it")
        try:
            # Starlette decodes headers as Latin-1, so recover the bytes and decode them as UTF-8.
            return values[0].encode("latin-1").decode()
        except UnicodeDecodeError:
            raise invalid(name, "must be UTF-8 text to become a parameter") from None

    def _can_store(self, header: str) -> bool:
        """Return whether a caller may have this header's value stored as an idempotency key or a
        run's parameter.

        The name must be valid. Headers with credentials are refused, because anyone who can read
        the job would see them.
        """
        is_secret = header.lower() in (*_CREDENTIALS, self.token_header.lower())
        return re.fullmatch(r"[A-Za-z0-9_-]+", header) is not None and not is_secret

    def _json(self) -> bytes:
        data = self.body.removeprefix(BOM_UTF8)
        _raw(data, "body")
        return data


def token(headers: Headers) -> str:
    """Return the bearer token or the password of basic authentication, or an empty string."""
    scheme, _, value = headers.get("authorization", "").partition(" ")
    try:
        if scheme.lower() == "basic":
            value = base64.b64decode(value.strip(), validate=True).decode().partition(":")[2]
        if scheme.lower() in ("", "basic", "bearer") and _TOKEN.fullmatch(value):
            return value.strip()
    except ValueError:
        pass
    raise Problem(
        401,
        "TOKEN_INVALID",
        "Authorization: must be 'Bearer TOKEN', or have the token as a basic password",
    )


def query(text: bytes, known: Collection[str]) -> dict[str, str]:
    """Parse a query string, and reject unknown or repeated names.

    An entry of `known` that ends with a dot, such as `param.`, allows every name that starts with
    it.
    """
    try:
        pairs = parse_qsl(text.decode(), keep_blank_values=True, errors="strict")
    except ValueError:
        raise invalid("query", "must be percent-encoded UTF-8") from None
    values: dict[str, str] = {}
    for name, value in pairs:
        prefix_or_name = next((prefix for prefix in _PREFIXES if name.startswith(prefix)), name)
        if prefix_or_name not in known:
            choices = ", ".join(f"{entry}NAME" if entry in _PREFIXES else entry for entry in known)
            raise invalid(name[:100], f"unknown query parameter; use {choices}")
        if name in values:
            raise invalid(name[:100], "this query parameter is repeated; set it once")
        values[name] = value
    return values


def _raw(data: bytes, field: str) -> msgspec.Raw:
    try:
        data.decode()  # Decoding as Raw does not validate UTF-8.
        return msgspec.json.decode(data, type=msgspec.Raw)
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise invalid(field, f"is not valid JSON in UTF-8 ({error})") from None


def _text(data: bytes) -> bytes:
    try:
        return msgspec.json.encode(data.decode("utf-8-sig"))
    except UnicodeDecodeError:
        raise invalid("body", "must be JSON or UTF-8 text to become a parameter") from None
