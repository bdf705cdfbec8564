"""Every artifact has the version in pyproject.toml, and the images share one build stage."""

import json
import re
import tomllib

import pytest
import yaml

import anvilmq
from tests.unit.repository.tree import ROOT
from tools.cluster import images
from tools.release import SEMANTIC_VERSION, VERSION


def test_version_is_valid_for_pip_npm_and_helm():
    assert re.fullmatch(r"\d+\.\d+\.\d+(-dev\.\d+)?", SEMANTIC_VERSION)


def test_sdk_has_the_version():
    assert anvilmq.__version__ == VERSION, "remedy: edit sdk/anvilmq/_version.py"


def test_chart_has_the_version():
    chart = yaml.safe_load((ROOT / "charts/anvilmq/Chart.yaml").read_text())
    assert (chart["version"], chart["appVersion"]) == (SEMANTIC_VERSION, VERSION)


def test_chart_refuses_the_operator_image_of_each_earlier_release():
    helpers = (ROOT / "charts/anvilmq/templates/_helpers.tpl").read_text()
    (pattern,) = re.findall(r"regexMatch `(.*?)` \(toString \.Values\.image\.tag\)", helpers)
    earlier = [f"0.{minor}.0" for minor in range(1, int(VERSION.split(".")[1]))]
    assert [tag for tag in earlier if not re.search(pattern, tag)] == []
    assert not re.search(pattern, VERSION)


@pytest.mark.parametrize("name", ["package.json", "package-lock.json"])
def test_node_client_has_the_version(name):
    assert json.loads((ROOT / "clients/node" / name).read_text())["version"] == SEMANTIC_VERSION


@pytest.mark.parametrize("directory", [".", "broker", "operator", "worker"])
def test_image_is_labelled_with_the_version(directory):
    assert (
        f'org.opencontainers.image.version="{VERSION}"'
        in (ROOT / "images" / directory / "Dockerfile").read_text()
    )


def test_changelog_has_a_section_for_the_version():
    assert re.search(
        rf"^## {re.escape(VERSION)}( |$)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE
    )


@pytest.mark.parametrize("directory", ["broker", "operator"])
def test_separate_image_shares_the_build_stage(directory):
    stages = [
        (ROOT / "images" / name / "Dockerfile").read_text().split("\nFROM ")[1]
        for name in (".", directory)
    ]
    assert stages[0] == stages[1]


def test_workflow_tests_every_supported_python():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    supported = re.findall(r"Python :: (3\.\d+)", "\n".join(project["classifiers"]))
    workflow = yaml.safe_load((ROOT / ".github/workflows/test.yml").read_text())
    assert workflow["jobs"]["linux"]["strategy"]["matrix"]["python"] == supported
    assert project["requires-python"] == f">={supported[0]}"


def test_release_workflow_publishes_the_image_that_the_tests_run():
    workflow = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())
    assert workflow["env"]["TESTED_IMAGE"] == images.IMAGE
