"""`make run` and `make test` work from a source archive, without root, and in another locale and
time zone.
"""

import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.e2e.platforms import source_archive
from tests.support.waiting import wait_until
from tools.cluster import packages

pytestmark = pytest.mark.timeout(source_archive.TIMEOUT_S)

USER_ID = 65_534
LOCALE = "de_DE.UTF-8"
SAMPLE_JOBS = (
    "shipment 6: box-600, box-601 shipped",
    "customer-1: invoiced",
    "graph restock: ordered 2 products",
)


@pytest.fixture(scope="module")
def home():
    assert os.geteuid() == 0, "this test needs root, to change to another user"
    with tempfile.TemporaryDirectory() as directory:
        yield Path(directory)


@pytest.fixture(scope="module")
def source(home):
    source = source_archive.extract(home)
    if not Path("/usr/share/i18n/locales/de_DE").exists():
        packages.install_from_debian("locales")
    subprocess.run(["localedef", "--inputfile=de_DE", "--charmap=UTF-8", home / LOCALE], check=True)
    for path in (home, *home.rglob("*")):
        shutil.chown(path, USER_ID, USER_ID)
    return source


@pytest.fixture(scope="module")
def as_user(home):
    """Return the options with which a process runs as the user."""
    settings = {"LANG": LOCALE, "LOCPATH": str(home), "TZ": "Pacific/Chatham"}
    settings["PYTHON"] = str(source_archive.python("3.15"))
    return {
        "env": source_archive.environment(home) | settings,
        "user": USER_ID,
        "group": USER_ID,
        "extra_groups": [],
    }


def test_make_run_completes_its_sample_jobs(source, as_user, tmp_path):
    log = tmp_path / "output"

    def has_ended():
        return make.poll() is not None or all(line in log.read_text() for line in SAMPLE_JOBS)

    with (
        log.open("w") as output,
        subprocess.Popen(
            ["make", "run"], cwd=source, stdout=output, stderr=output, process_group=0, **as_user
        ) as make,
    ):
        try:
            wait_until(has_ended, timeout=900, interval=0.5)
        finally:
            if make.poll() is None:
                os.killpg(make.pid, signal.SIGINT)
    assert [line for line in SAMPLE_JOBS if line not in log.read_text()] == [], log.read_text()
    assert "Traceback" not in log.read_text()


def test_make_test_passes(source, as_user):
    source_archive.make(source, "test", **as_user)
