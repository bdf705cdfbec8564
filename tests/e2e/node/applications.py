"""Moves the small applications in clients/node/test/applications from BullMQ 5 to the layer, as the
guide says.
"""

import json
import shutil
import uuid

from tests.e2e.docs import snippets
from tests.e2e.node.commands import CLIENT, run
from tests.e2e.node.projects import copy_packages

TIMEOUT = 600
NEST = {
    10: ("@nestjs/bullmq@10.2.3", "@nestjs/common@10", "@nestjs/core@10"),
    11: ("@nestjs/bullmq@11.0.5", "@nestjs/common@11", "@nestjs/core@11"),
}
_NEST_TOOLS = ("reflect-metadata@0.2", "rxjs@7", "typescript@5", "@types/node@26")
_NPM_SETTINGS = {
    "npm_config_audit": "false",
    "npm_config_fund": "false",
    "npm_config_prefer_offline": "true",
}
_INSTALL_SETTINGS = _NPM_SETTINGS | {
    "YARN_ENABLE_TELEMETRY": "0",
    "YARN_ENABLE_IMMUTABLE_INSTALLS": "0",
}
MANAGERS = {
    "npm": ("npm", "", "npm ci"),
    "pnpm": ("pnpm", "pnpm@12.31.0", "pnpm install --frozen-lockfile"),
    "yarn-1": ("yarn", "yarn@1.22.22", "yarn install --frozen-lockfile"),
    "yarn-4": ("yarn", "@yarnpkg/cli-dist@4.19.0", "yarn install --immutable"),
}
"""Each package manager's program, its npm package, and its command for a clean installation."""


def shell(project, manager, script):
    program, package, _ = MANAGERS[manager]
    if package:
        # Yarn uses the registry that npm is configured with.
        variable = "YARN_REGISTRY" if manager == "yarn-1" else "YARN_NPM_REGISTRY_SERVER"
        script = f"""export {variable}=$(npm config get registry --prefix /)
            {program}() {{ npx --yes --package {package} {program} "$@"; }}
            {script}"""
    return run(
        "bash",
        "-ec",
        script,
        cwd=project,
        timeout=TIMEOUT,
        YARN_CACHE_FOLDER=str(project.parent / "cache"),
        **_INSTALL_SETTINGS,
    )


def migrate(directory, application, *packages, manager="npm", workspace=False):
    """Install an application with BullMQ 5, follow the guide, and reinstall a copy from its lock
    file.
    """
    original, checkout = directory / "original", directory / "checkout"
    program, _, reinstall = MANAGERS[manager]
    member = "packages/app" if workspace else "."
    manifest = (
        shutil.copytree(CLIENT / "test/applications" / application, original / member)
        / "package.json"
    )
    dependencies = dict(package.rsplit("@", 1) for package in ("bullmq@5", *packages))
    fields = {"name": "app", "version": "1.0.0", "dependencies": dependencies}
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | fields))
    if workspace:
        (original / "package.json").write_text(
            json.dumps({"private": True, "workspaces": [member]})
        )
    members = f"packages: [{member}]\n" if workspace else ""
    pnpm_settings = original / "pnpm-workspace.yaml"
    pnpm_settings.write_text(
        members + "allowBuilds: {msgpackr-extract: false, '@nestjs/core': false}\n"
    )
    shell(original, manager, f"{program} install")

    copy_packages(original / "vendor")
    for block in snippets.read("docs/howto/node.md", "Commit `vendor`.", "## Connect"):
        if block.language == "yaml":
            pnpm_settings.write_text(members + block.text + "  '@nestjs/core': false\n")
        elif " install" not in block.text or f"\n{program} install" in f"\n{block.text}":
            shell(original, manager, block.text)
    shutil.copytree(original, checkout, ignore=shutil.ignore_patterns("node_modules"))
    shutil.rmtree(original)
    shell(checkout, manager, reinstall)
    assert not list(checkout.glob("**/bullmq/dist/cjs")), "BullMQ is still installed"
    return checkout / member


def settings(broker_url):
    return {"ANVILMQ_URL": broker_url, "QUEUE": uuid.uuid4().hex}


def check_nest(directory, broker_url, version, *packages, manager="npm"):
    project = migrate(directory, "nest", *NEST[version], *_NEST_TOOLS, *packages, manager=manager)
    run("node_modules/.bin/tsc", cwd=project, timeout=TIMEOUT)
    output = run("node", "main.js", cwd=project, **settings(broker_url))
    assert output == "digest,welcome\n", output
