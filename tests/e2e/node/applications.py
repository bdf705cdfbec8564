"""Moves the small applications in clients/node/test/applications from BullMQ 5 to the layer, as the guide says."""

import re
import shutil
import uuid

from tests.e2e.docs import snippets
from tests.e2e.node.commands import CLIENT, run

TIMEOUT = 600
NEST = {
    10: ("@nestjs/bullmq@10.2.3", "@nestjs/common@10", "@nestjs/core@10"),
    11: ("@nestjs/bullmq@11.0.4", "@nestjs/common@11", "@nestjs/core@11"),
}
_NEST_TOOLS = ("reflect-metadata@0.2", "rxjs@7", "typescript@5", "@types/node@20")
_NPM_SETTINGS = {"npm_config_audit": "false", "npm_config_fund": "false", "npm_config_prefer_offline": "true"}


def migrate(directory, application, *packages, manager="npm"):
    """Install an application with BullMQ 5, run the guide's commands, and reinstall a copy from its lock file."""
    original, checkout = directory / "original", directory / "checkout"
    shutil.copytree(CLIENT / "test/applications" / application, original)
    (original / "vendor").mkdir()
    # Skip the rebuild, because other tests are using the compiled files.
    run("npm", "pack", "--silent", "--ignore-scripts", "--pack-destination", original / "vendor", ".", "./bullmq")
    blocks = snippets.read("docs/howto/migrate-from-bullmq.md")
    (commands,) = [block.text for block in blocks if re.search(rf"(?m)^{manager} \w+ \./vendor/", block.text)]
    prepare = f'pnpm() {{ npx --yes pnpm@10 "$@"; }}\n{manager} add bullmq@5 {" ".join(packages)}\n'
    run("bash", "-ec", prepare + commands, cwd=original, timeout=TIMEOUT, **_NPM_SETTINGS)
    shutil.move(original, checkout)
    shutil.rmtree(checkout / "node_modules")
    reinstall = ("npm", "ci") if manager == "npm" else ("npx", "--yes", "pnpm@10", "install", "--frozen-lockfile")
    run(*reinstall, cwd=checkout, timeout=TIMEOUT, **_NPM_SETTINGS)
    assert not list(checkout.glob("node_modules/**/bullmq/dist/cjs")), "BullMQ is still installed"
    return checkout


def settings(broker_url):
    return {"ANVILMQ_URL": broker_url, "QUEUE": uuid.uuid4().hex}


def check_nest(directory, broker_url, version, *packages, manager="npm"):
    project = migrate(directory, "nest", *NEST[version], *_NEST_TOOLS, *packages, manager=manager)
    run("node_modules/.bin/tsc", cwd=project, timeout=TIMEOUT)
    output = run("node", "main.js", cwd=project, **settings(broker_url))
    assert output == "digest,welcome\n", output
