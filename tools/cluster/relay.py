"""Forward TCP connections between network namespaces, so that a browser can reach the offline
engine's cluster.
"""

import socket
import threading
from contextlib import suppress

_HOST = "127.0.0.1"


def listen(preferred_port: int) -> socket.socket:
    """Listen on the current namespace's loopback interface. Use any free port if the preferred one
    is taken.
    """
    try:
        return socket.create_server((_HOST, preferred_port))
    except OSError:
        return socket.create_server((_HOST, 0))


def start(listener: socket.socket, port: int) -> None:
    """Forward the listener's connections to a loopback port in the current namespace, until the
    process exits.
    """
    threading.Thread(target=_accept, args=(listener, port), daemon=True).start()


def _accept(listener: socket.socket, port: int) -> None:
    with suppress(OSError):  # The listener was closed.
        while True:
            threading.Thread(
                target=_forward, args=(listener.accept()[0], port), daemon=True
            ).start()


def _forward(client: socket.socket, port: int) -> None:
    with suppress(OSError), client, socket.create_connection((_HOST, port)) as server:
        requests = threading.Thread(target=_copy, args=(client, server), daemon=True)
        requests.start()
        _copy(server, client)
        requests.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)
