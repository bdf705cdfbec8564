"""Sends several statements to PostgreSQL in one round trip, using libpq's pipeline mode."""

import select
from collections.abc import Sequence
from typing import Final

from psycopg.errors import Diagnostic
from psycopg.pq import ConnStatus, ExecStatus, Format
from psycopg.pq.abc import PGconn, PGresult

from anvilmq_broker.domain.errors import StorageIO, StoreError, WrongRowCount
from anvilmq_broker.store.db.postgres import errors

_SUCCESS: Final = (ExecStatus.COMMAND_OK, ExecStatus.TUPLES_OK)


class Pipeline:
    """Queues statements until `sync` is called. After one fails, the server skips the rest of the
    queue.

    Attributes:
        round_trips: Number of times that the pipeline has waited for results.
        queued: The name and expected row count of each queued statement. Transaction control has an
            empty name.
        prepared: The statements from `queue_prepare`, except those that the server skipped after an
            error.
    """

    def __init__(self, pgconn: PGconn) -> None:
        self.round_trips = 0
        self.queued: list[tuple[str, int | None]] = []
        self.prepared: set[str] = set()
        self._preparing: dict[int, str] = {}
        self._pgconn = pgconn
        self._poll = select.poll()
        self._failure: StoreError | None = None

    def on_notice(self, notice: Diagnostic) -> None:
        """Receive a warning from the server. Some warnings fail the statement that is running, and
        every later one.
        """
        self._failure = self._failure or errors.from_notice(notice)

    def prepare(self, name: str, sql: str) -> bool:
        """Prepare a statement immediately, and return whether it produces rows."""
        with errors.translated():
            self._enqueue(name)
            self._pgconn.send_prepare(name.encode(), sql.encode())
            self._enqueue(name)
            self._pgconn.send_describe_prepared(name.encode())
        return self.sync().nfields > 0

    def queue_prepare(self, name: str, sql: str) -> None:
        """Queue the preparation of a statement that produces no rows, which saves the round trip of
        `prepare`.
        """
        self._preparing[len(self.queued)] = name
        self.prepared.add(name)
        with errors.translated():
            self._enqueue(name)
            self._pgconn.send_prepare(name.encode(), sql.encode())

    def queue(
        self,
        name: str,
        values: Sequence[bytes | None],
        formats: Sequence[Format],
        expect: int | None,
    ) -> None:
        """Queue a prepared statement. `expect` is for one from `dialect.expect_row_count`."""
        with errors.translated():
            self._enqueue(name, expect)
            self._pgconn.send_query_prepared(name.encode(), values, formats, Format.BINARY)

    def queue_control(self, sql: str) -> None:
        """Queue a transaction control statement, such as BEGIN."""
        with errors.translated():
            self._enqueue("")
            self._pgconn.send_query_params(sql.encode(), None)

    def start(self) -> None:
        """Send as much of the queue as the socket accepts, so that the server can work on it. This
        does not wait.
        """
        with errors.translated():
            self._pgconn.flush()

    def sync(self) -> PGresult:
        """Run the queued statements. Raise the first error, or return the last result."""
        queued, self.queued = self.queued, []
        preparing, self._preparing = self._preparing, {}
        self.round_trips += 1
        with errors.translated():
            self._pgconn.pipeline_sync()
            self.transmit()
            results = [self._statement_result() for _ in queued]
            self._next_result()  # The server acknowledges the end of the pipeline.
            self._pgconn.exit_pipeline_mode()
        self.prepared -= {
            name for index, name in preparing.items() if results[index].status not in _SUCCESS
        }
        for (name, expect), result in zip(queued, results, strict=True):
            if expect is not None and errors.is_failed_cast(result):
                raise WrongRowCount(f"{name} expected {expect} rows: {errors.translate(result)}")
            _check(result)
        return results[-1]

    def execute(self, sql: str) -> PGresult:
        """Run the queued statements and then literal SQL, which may contain several statements."""
        if self.queued:
            self.sync()
        self.round_trips += 1
        with errors.translated():
            self._pgconn.send_query(sql.encode())
            self.transmit()
            return _check(self._statement_result())

    def transmit(self) -> None:
        """Write libpq's output buffer to the socket."""
        while self._pgconn.flush():
            # Keep reading, or both sides could block on full socket buffers.
            self._wait(select.POLLIN | select.POLLOUT)

    def disconnect_reason(self) -> StoreError | None:
        """Return the server's reason for closing the connection, if it is still unread."""
        if self._pgconn.status == ConnStatus.BAD:
            # The first call ends the interrupted command. The second passes the remaining input to
            # `on_notice`.
            self._pgconn.get_result()
            self._pgconn.get_result()
        return self._failure

    def _enqueue(self, name: str, expect: int | None = None) -> None:
        if not self.queued:
            self._pgconn.enter_pipeline_mode()
        self.queued.append((name, expect))

    def _statement_result(self) -> PGresult:
        last = None
        for last in iter(self._next_result, None):
            if last.status not in _SUCCESS and errors.is_fatal(last):
                # Reading further would replace the server's reason with a closed connection.
                raise errors.translate(last)
        if last is None or self._failure is not None:
            raise self._failure or StorageIO(errors.CONNECTION_LOST)
        return last

    def _next_result(self) -> PGresult | None:
        while self._pgconn.is_busy():
            self._wait(select.POLLIN)
        return self._pgconn.get_result()

    def _wait(self, events: int) -> None:
        self._poll.register(self._pgconn.socket, events)
        self._poll.poll()
        self._pgconn.consume_input()


def _check(result: PGresult) -> PGresult:
    if result.status not in _SUCCESS:
        raise errors.translate(result)
    return result
