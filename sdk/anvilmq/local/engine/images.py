"""Provides the images of containers according to their pull policies."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

import docker

from anvilmq.local.engine.connection import Engine, explain
from anvilmq.local.kubelet import Unresolved

_PROGRESS_EVERY_S: Final = 2.0


class Image(NamedTuple):
    """An image that the engine has, and the user that it runs as."""

    name: str
    user: str


class Images:
    """Looks up or pulls each image once, and caches it until the CLI command ends.

    Args:
        substitutes: The image to use in place of another. A key without a tag matches every tag.
        note: Shows progress.
    """

    def __init__(
        self, engine: Engine, substitutes: Mapping[str, str], note: Callable[[str], None]
    ) -> None:
        self._engine = engine
        self._substitutes = substitutes
        self._note = note
        self._known: dict[str, Image] = {}
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def provide(self, container: Mapping[str, Any]) -> Image:
        """Return a container's image or the user's substitute for it, pulling it if necessary. Raises Unresolved."""
        name = container["image"]
        repository, version = _split(name)
        default_policy = "Always" if version == "latest" else "IfNotPresent"
        policy = container.get("imagePullPolicy") or default_policy
        substitute = self._substitutes.get(name) or self._substitutes.get(repository)
        if substitute:
            name = substitute
            policy = "IfNotPresent"  # A substitute may exist only on this machine.
        async with self._locks[name]:
            if name not in self._known:
                self._known[name] = await self._load(name, policy)
        return self._known[name]

    async def _load(self, name: str, policy: str) -> Image:
        """Look up an image, and pull it as its imagePullPolicy requires. Raises Unresolved if it is unavailable."""
        remedy = f"correct the name, log in to its registry, or substitute a local image with --image {name}=NEW"
        details = None if policy == "Always" else await self._inspect(name)
        if details is None and policy != "Never":
            self._note(f"pulling {name}")
            try:
                await self._engine.call_long_running(lambda: self._pull(name))
            except docker.errors.DockerException as error:
                raise Unresolved(
                    f"image {name} cannot be pulled ({explain(error)}); {remedy}"
                ) from None
            details = await self._inspect(name)
        if details is None:
            raise Unresolved(f"the container engine does not have the image {name}; {remedy}")
        config = details.get("Config") or {}
        return Image(name, user=config.get("User") or "")

    async def _inspect(self, name: str) -> dict[str, Any] | None:
        """Return the engine's details of an image, or None if it does not have the image."""
        try:
            details: dict[str, Any] = await self._engine.call(self._engine.api.inspect_image, name)
        except docker.errors.NotFound:
            return None
        return details

    def _pull(self, name: str) -> None:
        """Pull an image, and periodically report the size downloaded across its layers. This blocks."""
        repository, version = _split(name)
        downloaded: dict[str, int] = {}
        reported_at = time.monotonic()
        for event in self._engine.api.pull(repository, version, stream=True, decode=True):
            if "error" in event:
                raise docker.errors.DockerException(event["error"])
            if event.get("status") == "Downloading":
                downloaded[event.get("id", "")] = event.get("progressDetail", {}).get("current", 0)
            if time.monotonic() - reported_at >= _PROGRESS_EVERY_S:
                reported_at = time.monotonic()
                self._note(f"pulling {name}: {sum(downloaded.values()) / 1e6:.0f} MB so far")


def _split(name: str) -> tuple[str, str]:
    """Return an image's repository, and its digest or else its tag."""
    tagged, _, digest = name.partition("@")
    repository, tag = docker.utils.parse_repository_tag(tagged)
    return repository, digest or tag or "latest"
