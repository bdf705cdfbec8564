"""Makes Python on Linux resemble the platform in SIMULATED_PLATFORM, "darwin" or "win32".

With this directory on PYTHONPATH, every child process loses the names, modules and paths that the
platform lacks. This finds unguarded calls. It cannot show how another kernel behaves.
"""

import asyncio
import ctypes
import errno
import importlib
import os
import re
import select
import signal
import socket
import sys
import sysconfig

PLATFORM = os.environ["SIMULATED_PLATFORM"]
LINUX_ONLY = {
    "os": r"sched_[gs]et.*|fdatasync|pidfd_open|memfd_create|posix_f.*|pipe2|eventfd.*|splice|.*xattr|O_(DIRECT|PATH)",
    "signal": r"pidfd_send_signal|sig(timedwait|waitinfo)|SIG(RTMIN|RTMAX|PWR)",
    "socket": r"SO_(PEERCRED|PASSCRED)|TCP_(KEEPIDLE|USER_TIMEOUT|INFO|CORK|QUICKACK)|SOCK_(CLOEXEC|NONBLOCK)",
    "select": r"epoll",
    "resource": r"prlimit|RUSAGE_THREAD",
    "time": r"CLOCK_BOOTTIME",
}
POSIX_ONLY = {
    "os": r"fork|killpg|setsid|get[eu]+id|uname|nice|statvfs",
    "signal": r"SIG(HUP|KILL|USR.|PROF|ALRM|QUIT|PIPE)|setitimer|pthread_.*",
}


def _remove(patterns):
    for module_name, pattern in patterns.items():
        module = importlib.import_module(module_name)
        for name in filter(re.compile(pattern).fullmatch, dir(module)):
            delattr(module, name)


def _hide_linux(event, arguments):
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(
        ("/proc/", "/sys/")
    ):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", arguments[0])
    if (
        event == "ctypes.dlsym"
        and isinstance(arguments[0], ctypes.CDLL)
        and re.match("prctl|mall", str(arguments[1]))
    ):
        raise AttributeError(arguments[1])
    if event == "socket.bind" and isinstance(arguments[1], str | bytes):
        path = os.fsencode(arguments[1])
        if path.startswith(b"\0") or len(path) > 103:
            raise OSError("AF_UNIX path is abstract or too long")


def _shut_down_as_macos(connection, how):
    """Refuse to shut down the reading side of a socket whose peer has stopped sending."""
    poller = select.poll()
    poller.register(connection, select.POLLRDHUP)
    if how != socket.SHUT_WR and poller.poll(0):
        raise OSError(errno.ENOTCONN, "Socket is not connected")
    socket.SocketType.shutdown(connection, how)


def _not_implemented(*_):
    raise NotImplementedError


# These modules would look for the other platform's extension modules or compiled libraries.
sysconfig.get_config_vars()
for _name in (
    "urllib.request",
    "multiprocessing.connection",
    "multiprocessing.spawn",
    "uuid",
    "click",
    "uvicorn",
):
    importlib.import_module(_name)

_remove(LINUX_ONLY)
if hasattr(os, "process_cpu_count"):
    # Python chose the variant that calls sched_getaffinity at startup.
    os.process_cpu_count = os.cpu_count
if PLATFORM == "darwin":
    socket.socket.shutdown = _shut_down_as_macos
if PLATFORM == "win32":
    _remove(POSIX_ONLY)
    sys.modules.update(dict.fromkeys(("fcntl", "resource", "uvloop", "pwd", "termios")))
    asyncio.SelectorEventLoop.add_signal_handler = _not_implemented
    asyncio.get_event_loop_policy()
    # A background test run passes it on as ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
sys.platform = PLATFORM
sys.addaudithook(_hide_linux)
