"""Manage the kind cluster for the end-to-end tests and the demo."""

import argparse
import functools
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final

from tools.cluster import demo, docker, images, laptop, lifecycle, rootless, settings
from tools.cluster.commands import CommandError

_ENGINES: Final[dict[str, Callable[[], AbstractContextManager[dict[str, str]]]]] = {
    "with-engine": laptop.engine,
    "with-docker": docker.engine,
    "with-newest-docker": functools.partial(docker.engine, newest=True),
    "with-rootless-podman": rootless.engine,
}


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Clean up as for Ctrl-C.
    options = _parser().parse_args()
    settings.expose_plugin()
    if options.command in ("up", "demo"):
        settings.skip_libsql_by_default()
    match options.command:
        case "up":
            with lifecycle.locked() as engine:
                lifecycle.up(engine)
        case "down":
            with lifecycle.locked() as engine:
                lifecycle.down(engine)
        case "demo":
            demo.main()
        case "run":
            with lifecycle.connected():
                os.execvpe(  # noqa: S606
                    options.program, [options.program, *options.args], settings.environment()
                )
        case name if name in _ENGINES:
            laptop.install_busybox()
            with _ENGINES[name]() as environment:
                laptop.provide_busybox(environment["CLUSTER_ENGINE"], environment)
                sys.exit(subprocess.call([options.program, *options.args], env=environment))
        case "images":
            _build_images(options)


def _build_images(options: argparse.Namespace) -> None:
    if options.context_only:
        images.copy_context(images.OUTPUT / "context")
        print(images.OUTPUT / "context")
        return
    engine = lifecycle.select_engine()
    engine.install()
    print(images.export(engine))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tools.cluster", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("up", help="create or update the cluster and leave it running")
    commands.add_parser("down", help="delete the cluster")
    commands.add_parser(
        "demo", help="take a guided tour of a schedule, a graph, a failure and the dashboard"
    )
    for name, description in (
        ("run", "run a program, such as kubectl or helm, with access to the cluster"),
        (
            "with-docker",
            "run a program with your Docker engine, or with a private one if you have none",
        ),
        ("with-engine", "run a program with the cluster's container engine, but without a cluster"),
        ("with-newest-docker", "run a program with a private Docker engine from Debian unstable"),
        ("with-rootless-podman", "run a program with a rootless Podman from Debian unstable"),
    ):
        run = commands.add_parser(name, help=description)
        run.add_argument("program")
        run.add_argument("args", nargs=argparse.REMAINDER)
    build = commands.add_parser(
        "images", help="build the image and save it as build/images/anvilmq.tar"
    )
    build.add_argument(
        "--context-only", action="store_true", help="only copy the build context to build/images"
    )
    return parser


if __name__ == "__main__":
    try:
        main()
    except (CommandError, OSError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit("Interrupted")
