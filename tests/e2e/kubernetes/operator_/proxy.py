"""A TCP proxy that simulates network failures."""

import contextlib
import socket
import threading


class Proxy:
    def __init__(self, target: tuple[str, int]) -> None:
        self._target = target
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = ("127.0.0.1", int(self._listener.getsockname()[1]))
        self._accepted = 0
        self._last_blackholed = 0
        self._drops_responses = False
        threading.Thread(target=self._accept, daemon=True).start()

    def blackhole_open_connections(self) -> None:
        """Silently discard all traffic on the existing connections. New connections still work."""
        self._last_blackholed = self._accepted

    def drop_responses(self) -> None:
        """Discard responses on every connection, but keep forwarding requests."""
        self._drops_responses = True

    def close(self) -> None:
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self._accepted += 1
                server = socket.create_connection(self._target)
                for source, sink in ((client, server), (server, client)):
                    args = (source, sink, self._accepted, source is server)
                    threading.Thread(target=self._pump, args=args, daemon=True).start()

    def _pump(
        self, source: socket.socket, sink: socket.socket, number: int, is_response: bool
    ) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65_536):
                if number > self._last_blackholed and not (is_response and self._drops_responses):
                    sink.sendall(data)
        for connection in (source, sink):
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
            connection.close()
