"""Manage the kind cluster for the end-to-end tests and the demo."""

import argparse
import contextlib
import platform
import signal
import subprocess
import sys

from tools.cluster import build_context, demo, images, lifecycle, settings
from tools.cluster.commands import CommandError


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Clean up as for Ctrl-C.
    options = _parser().parse_args()
    match options.command:
        case "up":
            with lifecycle.locked() as engine:
                lifecycle.up(engine)
        case "down":
            with lifecycle.locked() as engine:
                lifecycle.down(engine)
        case "demo":
            with contextlib.suppress(KeyboardInterrupt), lifecycle.running():
                demo.run()
        case "run":
            with lifecycle.connected():
                sys.exit(subprocess.call([options.program, *options.args], env=settings.environment()))
        case "images":
            _build_images(options)


def _build_images(options: argparse.Namespace) -> None:
    names = options.names or images.NAMES
    if unknown := sorted(set(names) - set(images.NAMES)):
        raise CommandError(f"unknown image {unknown[0]!r}; choose from {', '.join(images.NAMES)}")
    if options.context_only:
        print(*build_context.prepare(names, options.arch or platform.machine()).values(), sep="\n")
        return
    if options.arch:
        raise CommandError("--arch requires --context-only; build the contexts with `docker build --platform`")
    engine = lifecycle.select_engine()
    engine.install()
    images.build(engine, names)
    for name in names:
        archive = build_context.DIRECTORY / f"{name}.tar"
        archive.unlink(missing_ok=True)
        engine.save(archive, images.reference(name))
        print(archive)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tools.cluster", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("up", help="create or update the cluster and leave it running")
    commands.add_parser("down", help="delete the cluster")
    commands.add_parser("demo", help="run a schedule and a worker until Ctrl-C")
    run = commands.add_parser("run", help="run a program, such as kubectl or helm, with access to the cluster")
    run.add_argument("program")
    run.add_argument("args", nargs=argparse.REMAINDER)
    build = commands.add_parser("images", help="build the images and save them as archives in build/images")
    build.add_argument("names", nargs="*", metavar="IMAGE", help=f"any of {', '.join(images.NAMES)} (default: all)")
    build.add_argument("--context-only", action="store_true", help="only create the build contexts")
    build.add_argument("--arch", choices=["amd64", "arm64"], help="architecture of the contexts (default: this host's)")
    return parser


if __name__ == "__main__":
    try:
        main()
    except (CommandError, OSError) as error:
        sys.exit(f"error: {error}")
