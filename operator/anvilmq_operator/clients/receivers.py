"""Finds the receiver of a namespace's notices, and posts to it. Its URL is a secret, so no error
may contain any part of it.
"""

import asyncio
import base64
import contextlib
import math
from collections.abc import Mapping
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final

from yarl import URL

from anvilmq_handlers.request import proxy_for
from anvilmq_monitoring.notices import delivery
from anvilmq_monitoring.notices.bodies import Format
from anvilmq_monitoring.notices.delivery import Receiver, Refused
from anvilmq_operator import proxies
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.clock import Clock
from anvilmq_operator.errors import KubeError
from anvilmq_operator.settings import Settings

SECRET: Final = "anvilmq-notices"
PACE_S: Final = 1
"""The time between two requests to one receiver, which is what Slack allows."""
_HINTS: Final = delivery.Hints(
    proxy="notices.proxy",
    route="its address and the operator's egress rules",
    request="the url, authorization and format in its Secret",
)


async def find(kube: Kube, settings: Settings, namespace: str) -> Receiver | None:
    """Return the receiver that a namespace's notices go to, or None if there is none. Raises
    Refused.

    A namespace can name its own in a Secret, but only if the Helm chart lists the allowed hosts.
    Otherwise, the receiver comes from the chart's Secret, which is mounted in the operator's pod.
    """
    secret = None
    if settings.notice_hosts:
        try:
            secret = await kube.find("Secret", namespace, SECRET)
        except KubeError as error:
            raise Refused(f"cannot read Secret {SECRET}: {error.message[:500]}") from None
    if secret is None:
        directory = settings.notice_secret
        if not directory:
            return None
        mounted_values = await asyncio.to_thread(_read_mounted_secret, Path(directory))
        return _parse(mounted_values, "the chart's Secret")
    values = {name: base64.b64decode(value) for name, value in (secret.get("data") or {}).items()}
    receiver = _parse(values, f"Secret {SECRET}")
    # Check the parsed URL, which the request also uses, so that both agree on what the host is.
    host = receiver.url.raw_host or ""
    is_allowed = any(fnmatchcase(host, pattern.lower()) for pattern in settings.notice_hosts)
    if not is_allowed:
        allowed = ", ".join(settings.notice_hosts)[:500]
        raise Refused(
            f"the host in Secret {SECRET} is not in the chart's notices.allowedHosts, which are {allowed}"
        )
    return receiver


class Sender:
    """Posts notices, and paces the requests to each receiver, which many namespaces can share."""

    def __init__(self, clock: Clock, interval_s: float, proxy: str = "") -> None:
        self._proxy = proxy
        self._clock = clock
        self._pace_ms = min(PACE_S, interval_s) * 1_000
        """The gap between two requests to one receiver. It never exceeds the configured interval
        between notices.
        """
        self._next_turn_ms: dict[URL, float] = {}
        self._paused_until_ms: dict[URL, float] = {}

    async def post(self, receiver: Receiver, body: Mapping[str, Any]) -> None:
        """Send a notice, or raise Refused. After a response with Retry-After, later calls fail
        until that time.
        """
        await self._await_turn(receiver.url)
        if self._clock.monotonic_ms() < self._paused_until_ms.get(receiver.url, -math.inf):
            raise Refused(
                "the receiver asked for a pause with Retry-After; the notice is sent when that ends"
            )
        proxy = self._proxy_for(receiver.url)
        try:
            await delivery.post(
                receiver, body, proxy=proxy, hints=_HINTS, now_ms=self._clock.wall_ms()
            )
        except Refused as refusal:
            pause_ms = refusal.pause_s * 1_000
            self._paused_until_ms[receiver.url] = self._clock.monotonic_ms() + pause_ms
            raise

    def _proxy_for(self, url: URL) -> str | None:
        """Return the configured proxy, or else the one that the environment selects."""
        if not self._proxy:
            return proxy_for(str(url))
        return None if proxies.is_in_cluster(url.raw_host or "") else self._proxy

    async def _await_turn(self, url: URL) -> None:
        """Reserve the next free time for a request to this URL, and sleep until then."""
        now_ms = self._clock.monotonic_ms()
        # Drop the times that have passed, so that these maps do not grow forever.
        self._next_turn_ms = {
            other: at_ms for other, at_ms in self._next_turn_ms.items() if at_ms > now_ms
        }
        self._paused_until_ms = {
            other: at_ms for other, at_ms in self._paused_until_ms.items() if at_ms > now_ms
        }
        turn_ms = self._next_turn_ms.get(url, now_ms)
        self._next_turn_ms[url] = turn_ms + self._pace_ms
        await asyncio.sleep((turn_ms - now_ms) / 1_000)


def _read_mounted_secret(directory: Path) -> dict[str, bytes]:
    """Return the values of the chart's Secret, mounted as one file per key. Raises Refused."""
    try:
        return {
            name: path.read_bytes()
            for name in ("url", "authorization", "format")
            if (path := directory / name).exists()
        }
    except OSError as error:
        raise Refused(f"cannot read the chart's Secret: {error.strerror}") from None


def _text_of(values: Mapping[str, bytes], key: str) -> str:
    """Return a Secret's value as stripped text, or "" if it is missing. Raises ValueError."""
    return values.get(key, b"").decode("utf-8-sig").strip()


def _parse(values: Mapping[str, bytes], source: str) -> Receiver:
    """Build a Receiver from a Secret's values, or raise Refused. Errors name it as `source`."""
    try:
        body_format = Format(_text_of(values, "format") or Format.JSON)
    except ValueError:
        raise Refused(f"the key format of {source} must be one of {', '.join(Format)}") from None
    # The message of a decoding error could reveal the Secret, so use the general one below.
    with contextlib.suppress(ValueError):
        url = _text_of(values, "url")
        receiver = delivery.parse_receiver(url, _text_of(values, "authorization"), body_format)
        if receiver is not None:
            return receiver
    raise Refused(
        f"{source} must exist, and have an HTTP or HTTPS URL as its key url, and at most one line as authorization"
    )
