"""The shell steps of the release workflow work in a clean checkout. Stand-ins read and write the
programs' files.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import yaml

from tests.unit.repository.tree import ROOT
from tools import release

WORKFLOW = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())
IMAGE = f"ghcr.io/shop/anvilmq:{release.VERSION}"
# An archive holds an image's name and its architecture. Each tag is a file that holds the
# architecture.
PROGRAMS = {
    "make": """case $1 in
        e2e-images) echo "$ARCHITECTURE" > "$TAGS/${TESTED_IMAGE//\\//_}" ;;
        release) mkdir dist && cd dist && echo "$REGISTRY/anvilmq:$VERSION amd64" > "anvilmq-image-$VERSION-amd64.tar" &&
            touch anvilmq-chart-1.tgz && sha256sum * > SHA256SUMS ;;
        docs) mkdir -p build/docs ;;
        esac""",
    "docker": """case $1 in
        save) echo "$4 $(cat "$TAGS/${4//\\//_}")" > "$3" ;;
        load) read -r name architecture < "$3" && echo "$architecture" > "$TAGS/${name//\\//_}" ;;
        tag) cp "$TAGS/${2//\\//_}" "$TAGS/${3//\\//_}" ;;
        push) echo "$2 $(cat "$TAGS/${2//\\//_}")" >> pushed ;;
        esac""",
    "helm": '[ "$1" != push ] || [ -f "$2" ]',
    "gh": 'printf "%s\\n" "$@" > published',
}


def run_job(name, architecture, directory):
    checkout, programs, variables = (
        directory / f"{name}-checkout",
        directory / f"{name}-bin",
        directory / f"{name}.env",
    )
    for path in (checkout, programs):
        path.mkdir()
    for file in ("pyproject.toml", "CHANGELOG.md"):
        shutil.copy(ROOT / file, checkout)
    for program, script in PROGRAMS.items():
        (programs / program).write_text(f"#!/usr/bin/env bash\n{script}\n")
        (programs / program).chmod(0o755)
    variables.touch()
    environment = WORKFLOW["env"] | {
        "PATH": os.pathsep.join(
            [str(programs), str(Path(sys.executable).parent), os.environ["PATH"]]
        ),
        "ARCHITECTURE": architecture,
        "TAGS": str(programs),
        "GITHUB_ENV": str(variables),
        "GITHUB_REF_NAME": f"v{release.VERSION}",
        "GITHUB_REPOSITORY_OWNER": "Shop",
    }
    for step in WORKFLOW["jobs"][name]["steps"]:
        if "run" in step:
            added = dict(line.split("=", 1) for line in variables.read_text().splitlines())
            subprocess.run(
                ["bash", "-ec", step["run"]], cwd=checkout, env=environment | added, check=True
            )
        elif "upload-artifact" in step["uses"]:
            shutil.copytree(
                (checkout / step["with"]["path"]).parent, directory / step["with"]["name"]
            )
        elif "download-artifact" in step["uses"]:
            shutil.copytree(
                directory / step["with"]["name"],
                checkout / step["with"]["path"],
                dirs_exist_ok=True,
            )
    return checkout


def test_release_publishes_the_tested_image_of_each_architecture(tmp_path):
    run_job("arm-image", "arm64", tmp_path)
    checkout = run_job("publish", "amd64", tmp_path)

    assert (checkout / "pushed").read_text().splitlines() == [
        f"{IMAGE}-amd64 amd64",
        f"{IMAGE}-arm64 arm64",
    ]
    checked = subprocess.check_output(
        ["sha256sum", "--check", "SHA256SUMS"], cwd=checkout / "dist", text=True
    )
    for architecture in ("amd64", "arm64"):
        archive = f"anvilmq-image-{release.VERSION}-{architecture}.tar"
        assert (checkout / "dist" / archive).read_text() == f"{IMAGE} {architecture}\n"
        assert f"{archive}: OK" in checked
        assert f"dist/{archive}" in (checkout / "published").read_text().splitlines()
    assert "### Upgrade steps" in (checkout / "build/notes.md").read_text()
