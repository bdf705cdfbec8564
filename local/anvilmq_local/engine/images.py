"""Provides the images of containers according to their pull policies."""

import asyncio
import functools
import time
import warnings
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

import docker

from anvilmq_local.engine import settings
from anvilmq_local.engine.connection import Engine, explain
from anvilmq_local.kubelet import Unresolved

_PROGRESS_EVERY_S: Final = 2.0
_POLICIES: Final = {"always": "Always", "missing": "IfNotPresent", "never": "Never"}
"""The imagePullPolicy for each value of --pull."""

Fields = Mapping[str, Any]


class Image(NamedTuple):
    """An image that the engine has.

    Attributes:
        user: The user that it runs as.
        platform: The platform to run it as, or None for the engine's choice.
    """

    name: str
    user: str
    platform: str | None = None


class Images:
    """Looks up or pulls each image once, and caches it until the CLI command ends.

    Args:
        substitutes: The image to use in place of another. A key without a tag matches every tag.
        note: Shows progress.
        pull: The value of --pull, which overrides each imagePullPolicy.
        platform: The value of --platform.
    """

    def __init__(
        self,
        engine: Engine,
        substitutes: Mapping[str, str],
        note: Callable[[str], None],
        *,
        pull: str | None = None,
        platform: str | None = None,
    ) -> None:
        self._engine = engine
        self._substitutes = substitutes
        self._note = note
        self._forced_policy = _POLICIES[pull] if pull else None
        self._platforms = _platforms_to_try(platform, engine.architecture)
        self._known: dict[str, Image] = {}
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def provide(self, container: Mapping[str, Any]) -> Image:
        """Return a container's image or the user's substitute for it, pulling it if necessary.
        Raises Unresolved.
        """
        name = container["image"]
        repository, version = _split(name)
        default_policy = "Always" if version == "latest" else "IfNotPresent"
        policy = self._forced_policy or container.get("imagePullPolicy") or default_policy
        substitute = self._substitutes.get(name) or self._substitutes.get(repository)
        if substitute:
            name = substitute
            if self._forced_policy != "Never":
                policy = "IfNotPresent"  # A substitute may exist only on this machine.
        async with self._locks[name]:
            if name not in self._known:
                self._known[name] = await self._load(name, policy)
        return self._known[name]

    async def _load(self, name: str, policy: str) -> Image:
        """Look up an image, and pull it as its imagePullPolicy requires. Raises Unresolved if it is
        unavailable.
        """
        preferred = self._platforms[0]
        substitution = f"substitute a local image with --image {name}=NEW"
        details = None if policy == "Always" else await self._inspect(name)
        if details is not None and _is_for_platform(details, preferred):
            return _image(name, details, preferred)
        problem = f"the container engine does not have the image {name}"
        remedy = f"build or pull it, or {substitution}"
        if policy != "Never":
            try:
                return await self._pull_first_platform(name)
            except docker.errors.DockerException as error:
                problem = f"image {name} cannot be pulled ({explain(error)})"
                remedy = (
                    "correct the name, log in to its registry, choose another --platform, "
                    f"use a local build with --pull never, or {substitution}"
                )
        if details is None:
            raise Unresolved(f"{problem}; {remedy}")
        self._note(
            f"warning: {name} is not available for {preferred}; "
            f"using the local image for {details.get('Architecture')}"
        )
        return _image(name, details, platform=None)

    async def _pull_first_platform(self, name: str) -> Image:
        """Pull an image for the first platform that works, or raise the preferred one's error."""
        self._note(f"pulling {name}")
        credentials = await self._engine.call_long_running(lambda: self._find_credentials(name))
        failures = []
        for platform in self._platforms:
            try:
                await self._engine.call_long_running(
                    functools.partial(self._pull, name, platform, credentials)
                )
                details = await self._engine.call(self._engine.api.inspect_image, name)
            except docker.errors.DockerException as error:
                failures.append(error)
                continue
            if failures:
                used_platform = platform or "the engine's own platform"
                self._note(f"using {name} for {used_platform} ({explain(failures[0])})")
            return _image(name, details, platform)
        raise failures[0]

    async def _inspect(self, name: str) -> dict[str, Any] | None:
        """Return the engine's details of an image, or None if it does not have the image."""
        try:
            details: dict[str, Any] = await self._engine.call(self._engine.api.inspect_image, name)
        except docker.errors.NotFound:
            return None
        return details

    def _pull(self, name: str, platform: str | None, credentials: Fields | None) -> None:
        """Pull an image, and periodically report the size downloaded across its layers. This
        blocks.
        """
        repository, version = _split(name)
        downloaded: dict[str, int] = {}
        reported_at = time.monotonic()
        events = self._engine.api.pull(
            repository,
            version,
            stream=True,
            decode=True,
            auth_config=credentials,
            platform=platform,
        )
        for event in events:
            if "error" in event:
                raise docker.errors.DockerException(event["error"])
            if event.get("status") == "Downloading":
                downloaded[event.get("id", "")] = event.get("progressDetail", {}).get("current", 0)
            if time.monotonic() - reported_at >= _PROGRESS_EVERY_S:
                reported_at = time.monotonic()
                self._note(f"pulling {name}: {sum(downloaded.values()) / 1e6:.0f} MB so far")

    def _find_credentials(self, name: str) -> Fields | None:
        """Return the user's credentials for an image's registry, if there are any. This blocks.

        If a credential helper fails, this warns and returns empty credentials, as `docker` does.
        """
        registry, _ = docker.auth.resolve_repository_name(name)
        # The docker package warns about a missing helper before it raises an error.
        warnings.filterwarnings("ignore", message="docker-credential-.* not installed")
        try:
            credentials: Fields | None = docker.auth.load_config().resolve_authconfig(registry)
        except (docker.errors.DockerException, ValueError, KeyError) as error:
            cause = explain(error.__cause__ or error)
            self._note(f"warning: the credential helper failed ({cause}); pulling anonymously")
            return {}
        return credentials


def _platforms_to_try(requested: str | None, engine_architecture: str) -> list[str | None]:
    """Return the platforms in order of preference. None stands for the engine's own."""
    if requested:
        return [requested]
    if settings.docker_default_platform():
        return [settings.docker_default_platform(), None]
    if engine_architecture == "arm64":
        return [None, "linux/amd64"]  # Apple silicon can emulate it.
    return [None]


def _is_for_platform(details: Fields, platform: str | None) -> bool:
    """Return whether an image has the architecture of a platform, such as linux/arm64/v8."""
    return platform is None or details.get("Architecture") in platform.split("/")


def _image(name: str, details: Fields, platform: str | None) -> Image:
    config = details.get("Config") or {}
    return Image(name, config.get("User") or "", platform)


def _split(name: str) -> tuple[str, str]:
    """Return an image's repository, and its digest or else its tag."""
    tagged, _, digest = name.partition("@")
    repository, tag = docker.utils.parse_repository_tag(tagged)
    return repository, digest or tag or "latest"
