"""images/push.sh publishes images for both architectures to a real registry."""

import platform
import sys
from pathlib import Path

import pytest

from tests.e2e.images import registry
from tools.cluster.commands import CommandError, run

SEPARATE_IMAGES = ("operator", "broker", "worker")
NATIVE, FOREIGN = ("amd64", "arm64") if platform.machine() == "x86_64" else ("arm64", "amd64")


@pytest.fixture
def api(tmp_path):
    with registry.serve(tmp_path) as client:
        yield client


@pytest.fixture
def host(api):
    return api.base_url.netloc.decode()


@pytest.fixture
def environment(engine, host, tmp_path):
    """Let Podman use the registry without TLS, and remove the images' local tags afterwards."""
    config = tmp_path / "registries.conf"
    config.write_text(f'[[registry]]\nlocation = "{host}"\ninsecure = true\n')
    yield engine.environment() | {
        "ENGINE": engine.program,
        "CONTAINERS_REGISTRIES_CONF": str(config),
    }
    for tag in engine("images", "--format={{.Repository}}:{{.Tag}}").split():
        if tag.startswith(host) and "<none>" not in tag:
            engine("rmi", "--no-prune", tag)


@pytest.fixture
def base(engine, host, environment, tmp_path):
    """Provide a base image for both architectures.

    The foreign image contains native programs and differs only in its metadata, so the test needs
    no emulator.
    """
    name, index, foreign = f"{host}/python", "localhost/python-index", f"{host}/foreign"
    container = engine("create", "--network=none", engine.base_image(), "true").strip()
    engine("export", "--output", tmp_path / "base.tar", container)
    engine("rm", container)
    if engine.program == "docker":
        engine("import", f"--platform=linux/{FOREIGN}", tmp_path / "base.tar", foreign)
        engine("tag", engine.base_image(), native := f"{host}/native")
        for variant in (native, foreign):
            engine("push", variant)
        engine("buildx", "imagetools", "create", "--tag", name, native, foreign)
        return name
    engine("import", f"--arch={FOREIGN}", tmp_path / "base.tar", foreign)
    engine(
        "manifest",
        "create",
        index,
        f"containers-storage:{engine.base_image()}",
        f"containers-storage:{foreign}",
    )
    try:
        run("podman", "manifest", "push", "--all", index, f"docker://{name}", env=environment)
    finally:
        engine("manifest", "rm", index)
    return name


def entrypoints(api, image):
    """Map each architecture in the pushed index to the entry point of its image."""
    repository, result = f"team/{image}", {}
    for entry in api.get(f"{repository}/manifests/v1").json()["manifests"]:
        if entry["platform"]["os"] == "linux":  # Docker also lists build attestations.
            digest = api.get(f"{repository}/manifests/{entry['digest']}").json()["config"]["digest"]
            config = api.get(f"{repository}/blobs/{digest}").json()["config"]
            result[entry["platform"]["architecture"]] = config["Entrypoint"]
    return result


@pytest.mark.thorough
def test_one_command_pushes_every_image_for_the_selected_architectures(
    engine, api, host, environment, base
):
    command = (
        "images/push.sh",
        f"{host}/team",
        "v1",
        f"--build-arg=BASE={base}",
        *engine.build_flags(),
    )
    output = run(*command, env=environment | {"ARCHITECTURES": NATIVE})
    assert output.splitlines() == [
        f"Pushed {host}/team/anvilmq-{name}:v1" for name in SEPARATE_IMAGES
    ]
    run(*command, env=environment | {"ARCHITECTURES": "amd64 arm64", "IMAGES": "worker"})
    run(*command, env=environment | {"ARCHITECTURES": NATIVE, "IMAGES": "anvilmq"})
    assert entrypoints(api, "anvilmq") == {NATIVE: ["anvilmq-broker"]}
    assert entrypoints(api, "anvilmq-operator") == {NATIVE: ["anvilmq-operator"]}
    assert entrypoints(api, "anvilmq-broker") == {NATIVE: ["anvilmq-broker"]}
    assert entrypoints(api, "anvilmq-worker") == {"amd64": ["anvilmq"], "arm64": ["anvilmq"]}


def test_every_locked_dependency_has_an_arm64_wheel(tmp_path):
    flags = [
        "--requirements=pyproject.toml",
        "--all-extras",
        "--constraints=requirements.lock",
        "--require-hashes",
    ]
    flags += [
        "--only-binary=:all:",
        "--python-version=3.14",
        "--python-platform=aarch64-manylinux_2_34",
    ]
    run(Path(sys.executable).with_name("uv"), "pip", "install", "--target", tmp_path, *flags)
    assert list(tmp_path.glob("grpc/**/*.cpython-314-aarch64-linux-gnu.so"))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("REGISTRY", "team"),
        ("REGISTRY", "https://localhost"),
        ("REGISTRY", ""),
        ("TAG", "feature/x"),
        ("ARCHITECTURES", "amd64,arm64"),
        ("IMAGES", "brokr"),
        ("ENGINE", "dokcer"),
    ],
)
def test_invalid_input_is_rejected_before_an_engine_is_needed(name, value, tmp_path):
    (tmp_path / "bash").symlink_to("/bin/bash")
    variables = {"PATH": str(tmp_path), "REGISTRY": "localhost", "TAG": "v1", name: value}
    with pytest.raises(CommandError, match=f"error: {name} must .* got '{value}'"):
        run("images/push.sh", variables["REGISTRY"], variables["TAG"], env=variables)
