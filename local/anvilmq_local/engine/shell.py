"""Opens a shell in a new container that has the settings and the files of a failed one."""

import asyncio
import contextlib
import os
import signal
import socket
import termios
import tty
from collections.abc import Callable, Iterator
from typing import Any, Final

import docker

from anvilmq.outcomes import HandlerFailed
from anvilmq_local.engine import container_config, ownership
from anvilmq_local.engine.connection import ERRORS, Engine, explain
from anvilmq_local.engine.container_config import Network
from anvilmq_local.engine.pods import ContainerSetup, Node

_PROGRAMS: Final = ("sh", "/bin/sh")
"""The second is for a step that replaces PATH."""
_READ_BYTES: Final = 4_096


class ShellError(Exception):
    """The shell could not be opened."""


class _NoSuchProgram(Exception):
    """The image lacks the program that a container was to run."""


async def run(
    node: Node, setup: ContainerSetup, stdin: int, write: Callable[[bytes], None]
) -> None:
    """Run a shell until it exits. Raises ShellError.

    Args:
        stdin: The descriptor to read commands from. If it is a terminal, the shell gets one too.
        write: Receives the shell's output, in another thread.
    """
    try:
        config = await _config(node, setup, has_terminal=os.isatty(stdin))
        for program in _PROGRAMS:
            with contextlib.suppress(_NoSuchProgram):
                create = node.engine.api.create_container_from_config
                with_program = config | {"Entrypoint": [program], "Cmd": ["-s"]}
                created = await node.engine.call(create, with_program, None, setup.image.platform)
                try:
                    await _interact(node.engine, created["Id"], stdin, write)
                    return
                finally:
                    await ownership.remove_container(node.engine, created["Id"])
    except HandlerFailed as error:
        raise ShellError(error.reason) from None
    except ERRORS as error:
        raise ShellError(f"the container engine failed ({explain(error)})") from None
    raise ShellError(
        f"the image {setup.image.name} has no shell; substitute one that has with "
        f"--image {setup.container['image']}=NEW, or copy the files out with --export DIR"
    )


async def _config(node: Node, setup: ContainerSetup, *, has_terminal: bool) -> dict[str, Any]:
    """Return the configuration of the failed container, with its standard input open."""
    # The step may have replaced a subPath with a link, so its mounts are checked again.
    mounts = await setup.volumes.mounts(setup.container, setup.variables)
    config = container_config.build(
        setup.pod,
        setup.container,
        setup.image,
        setup.variables,
        mounts,
        network=Network(node.options.network or "default"),
        engine=node.engine,
    )
    return config | {
        "Labels": node.owner.labels,
        "Tty": has_terminal,
        "OpenStdin": True,
        "StdinOnce": True,
        "AttachStdin": True,
    }


async def _interact(
    engine: Engine, container_id: str, stdin: int, write: Callable[[bytes], None]
) -> None:
    """Start a container, and connect it to the user until its output ends."""
    api = engine.api
    has_terminal = os.isatty(stdin)
    streams = {"stdin": 1, "stdout": 1, "stderr": 1, "stream": 1}
    with contextlib.ExitStack() as stack:
        try:
            # Podman reports a missing program when attaching, and Docker when starting.
            attached = await engine.call(api.attach_socket, container_id, streams)
            stack.callback(attached.close)
            await engine.call(api.start, container_id)
        except docker.errors.APIError as error:
            message = explain(error).lower()
            if "executable file" in message or "no such file" in message:
                raise _NoSuchProgram from None
            raise
        sender = attached
        if isinstance(attached, socket.SocketIO):  # This wrapper can only read.
            sender = stack.enter_context(socket.socket(fileno=os.dup(attached.fileno())))
            sender.settimeout(api.timeout)
        if has_terminal:
            stack.enter_context(_raw_terminal(engine, container_id, stdin))
        forwarding = asyncio.create_task(_forward_input(stdin, sender))
        stack.callback(forwarding.cancel)

        def copy_output() -> None:
            with contextlib.suppress(ConnectionResetError):  # The shell has left some input unread.
                for _, chunk in docker.utils.socket.frames_iter(attached, has_terminal):
                    write(chunk)

        await engine.call_long_running(copy_output)


async def _forward_input(stdin: int, sender: Any) -> None:
    """Send the user's input to the shell, and then tell it that the input has ended."""
    with contextlib.suppress(OSError):  # The shell has exited, or the terminal has been closed.
        while data := await _read(stdin):
            await asyncio.to_thread(sender.sendall, data)
    with contextlib.suppress(OSError):
        sender.shutdown(socket.SHUT_WR)


async def _read(descriptor: int) -> bytes:
    """Read some input without blocking the event loop."""
    loop = asyncio.get_running_loop()
    is_readable = asyncio.Event()
    # A regular file and /dev/null cannot be polled, but reading them never blocks.
    with contextlib.suppress(PermissionError):
        loop.add_reader(descriptor, is_readable.set)
        try:
            await is_readable.wait()
        finally:
            loop.remove_reader(descriptor)
    return os.read(descriptor, _READ_BYTES)


@contextlib.contextmanager
def _raw_terminal(engine: Engine, container_id: str, descriptor: int) -> Iterator[None]:
    """During the block, pass every key to the container, and keep its terminal the same size."""

    def resize() -> None:
        size = os.get_terminal_size(descriptor)
        with contextlib.suppress(*ERRORS):  # The shell may have exited.
            engine.api.resize(container_id, height=size.lines, width=size.columns)

    loop = asyncio.get_running_loop()
    original = termios.tcgetattr(descriptor)
    tty.setraw(descriptor, termios.TCSANOW)
    loop.add_signal_handler(signal.SIGWINCH, resize)
    try:
        resize()
        yield
    finally:
        loop.remove_signal_handler(signal.SIGWINCH)
        with contextlib.suppress(termios.error):  # The terminal may have been closed.
            termios.tcsetattr(descriptor, termios.TCSADRAIN, original)
