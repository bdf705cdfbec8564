"""The dashboard works from a wheel that is installed outside the checkout, with only its own
extra.
"""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest
from playwright.async_api import expect

from tests.unit.repository.tree import ROOT


@pytest.fixture
def executable(tmp_path):
    uv = [Path(sys.executable).with_name("uv"), "--quiet"]
    subprocess.run(
        [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path],
        cwd=ROOT,
        check=True,
    )
    (wheel,) = tmp_path.glob("*.whl")
    subprocess.run([*uv, "venv", "--python", sys.executable, "env"], cwd=tmp_path, check=True)
    install = [
        "pip",
        "install",
        "--python",
        "env",
        "--constraint",
        ROOT / "requirements.lock",
        f"{wheel}[dashboard]",
    ]
    subprocess.run([*uv, *install], cwd=tmp_path, check=True)
    return tmp_path / "env/bin/anvilmq"


@pytest.mark.asyncio(loop_scope="session")
async def test_installed_command_serves_pages_and_assets(executable, site, page, tmp_path):
    await site.add("mail")
    environment = {"ANVILMQ_URL": site.settings.address, "ANVILMQ_TOKEN": "admin-token"}
    process = await asyncio.create_subprocess_exec(
        executable, "dashboard", "--port=0", cwd=tmp_path, env=environment, stdout=subprocess.PIPE
    )
    try:
        statuses = set()
        page.on("response", lambda response: statuses.add(response.status))
        await page.goto((await process.stdout.readline()).decode().strip())
        await page.get_by_role("button", name="Pause", exact=True).click()
        await page.locator("dialog").get_by_role("button", name="Pause queue").click()
        await expect(page.locator("#problems")).to_contain_text("mail is paused")
        assert max(statuses) < 400
    finally:
        process.terminate()
        await process.communicate()
    assert process.returncode == 0
