"""Pull policies, platforms and credential helpers, with a stand-in for the engine and its
registry.
"""

import json

import pytest
from docker.errors import NotFound

from anvilmq_local.engine.connection import Engine
from anvilmq_local.engine.images import Images
from anvilmq_local.kubelet import Unresolved


class ArmApi:
    """An engine on arm64. `local` is the architecture of the image that it has, if any."""

    def __init__(self, *published, local=None):
        self.published = published
        self.local = local
        self.pulls = []
        self.notes = []

    def inspect_image(self, name):
        if self.local is None:
            raise NotFound(name)
        return {"Architecture": self.local}

    def pull(self, *_, platform, auth_config, **__):
        self.pulls.append(auth_config)
        architecture = (platform or "linux/arm64").removeprefix("linux/")
        if architecture not in self.published:
            return [{"error": f"no matching manifest for {architecture}"}]
        self.local = architecture
        return []

    async def provide(self, image="shop:1", **options):
        engine = Engine(
            self, "unix:///unused", {"Version": "28", "Arch": "arm64"}, is_own_service=False
        )
        return await Images(engine, {}, self.notes.append, **options).provide({"image": image})


@pytest.fixture(autouse=True)
def _own_settings(tmp_path, monkeypatch):
    (tmp_path / "config.json").write_text("{}")
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("DOCKER_DEFAULT_PLATFORM", raising=False)


async def test_native_image_is_preferred():
    api = ArmApi("amd64", "arm64")
    await api.provide()
    assert api.local == "arm64"


async def test_amd64_image_is_used_with_a_note_if_there_is_no_native_one():
    api = ArmApi("amd64")
    assert (await api.provide()).platform == "linux/amd64"
    assert api.notes[-1] == "using shop:1 for linux/amd64 (no matching manifest for arm64)"


async def test_variable_selects_the_platform(monkeypatch):
    monkeypatch.setenv("DOCKER_DEFAULT_PLATFORM", "linux/amd64")
    api = ArmApi("amd64", "arm64", local="arm64")
    assert (await api.provide()).platform == "linux/amd64"
    assert api.local == "amd64"


async def test_option_overrides_the_variable_and_has_no_fallback(monkeypatch):
    monkeypatch.setenv("DOCKER_DEFAULT_PLATFORM", "linux/amd64")
    with pytest.raises(Unresolved, match=r"no matching manifest for arm64.*--platform"):
        await ArmApi("amd64").provide(platform="linux/arm64")


async def test_local_build_for_another_platform_still_runs_with_a_warning(monkeypatch):
    monkeypatch.setenv("DOCKER_DEFAULT_PLATFORM", "linux/amd64")
    api = ArmApi(local="arm64")
    assert (await api.provide()).platform is None
    assert (
        api.notes[-1]
        == "warning: shop:1 is not available for linux/amd64; using the local image for arm64"
    )


@pytest.mark.parametrize(
    ("image", "pull", "pulls"),
    [
        ("shop:latest", None, 1),
        ("shop:latest", "never", 0),
        ("shop:latest", "missing", 0),
        ("shop:1", "always", 1),
    ],
)
async def test_pull_option_overrides_the_policy(image, pull, pulls):
    api = ArmApi("arm64", local="arm64")
    await api.provide(image, pull=pull)
    assert len(api.pulls) == pulls


async def test_missing_image_is_not_pulled_with_pull_never():
    with pytest.raises(Unresolved, match="does not have the image shop:1; build or pull it"):
        await ArmApi("arm64").provide(pull="never")


def configure_helper(directory, script):
    (directory / "config.json").write_text(json.dumps({"credsStore": "test"}))
    if script is not None:
        program = directory / "docker-credential-test"
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)


@pytest.mark.parametrize("script", [None, "echo locked; exit 1", "echo not json", "echo {}"])
async def test_image_is_pulled_anonymously_if_the_credential_helper_fails(tmp_path, script):
    configure_helper(tmp_path, script)
    api = ArmApi("arm64")
    await api.provide()
    assert api.pulls == [{}]
    assert api.notes[-1].startswith("warning: the credential helper failed")


async def test_credentials_of_a_working_helper_are_sent(tmp_path):
    configure_helper(tmp_path, """echo '{"Username": "shop", "Secret": "test"}'""")
    api = ArmApi("arm64")
    await api.provide()
    assert api.pulls[0]["Username"] == "shop"
