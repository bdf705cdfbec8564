"""The command that error messages suggest for installing a missing extra."""

import importlib.metadata
import json
import shlex
import sys

import pytest

from anvilmq_common.install import install_command

METADATA = importlib.metadata.distribution("anvilmq").read_text("METADATA")


@pytest.fixture
def command(tmp_path, monkeypatch):
    def installed_from(origin, extra):
        info = tmp_path / "anvilmq-1.dist-info"
        info.mkdir()
        (info / "METADATA").write_text(METADATA, encoding="utf-8")
        if origin:
            (info / "direct_url.json").write_text(json.dumps(origin))
        monkeypatch.syspath_prepend(tmp_path)
        return shlex.split(install_command(extra))

    return installed_from


@pytest.mark.parametrize("editable", [True, False])
def test_local_checkout_is_installed_into_the_running_environment(tmp_path, command, editable):
    checkout = tmp_path / "it's a $checkout"
    checkout.mkdir()
    words = command({"url": checkout.as_uri(), "dir_info": {"editable": editable}}, "broker")
    assert words[-1] == f"{checkout}[broker]"
    assert ("-e" in words) is editable
    assert sys.executable in words


@pytest.mark.parametrize(
    "origin", [None, {"url": "file:///deleted/a.whl"}, {"url": "https://example.invalid/a.whl"}]
)
def test_dependencies_are_listed_when_the_source_is_not_available(command, origin):
    words = command(origin, "postgres")
    assert any(word.startswith("psycopg") for word in words)
    assert any(word.startswith("structlog") for word in words)
    assert not any(word.startswith(("anvilmq", "kopf")) or "extra ==" in word for word in words)
