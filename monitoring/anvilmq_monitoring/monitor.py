"""Sends the notices of one broker without Kubernetes."""

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Final

import msgspec

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.rpc.connection import Clock
from anvilmq_handlers.request import proxy_for
from anvilmq_monitoring.notices import bodies, delivery
from anvilmq_monitoring.notices.ledger import Ledger, Record, Report
from anvilmq_monitoring.problems import broker_rules, listing, snapshot
from anvilmq_monitoring.problems.model import Problem, SubjectType, harmless

_HINTS: Final = delivery.Hints(
    proxy="the variables https_proxy and no_proxy",
    route="its address",
    request="its URL, the authorization and --format",
)


class Options(msgspec.Struct, frozen=True):
    """The settings of a monitor.

    Attributes:
        name: The broker's name in notices.
        state_file: Where the reported problems are saved.
        settle_ms: How long a problem that is often brief, or the end of any problem, must last.
        repeat_ms: The interval of reminders, or 0 for none.
        with_errors: Whether the entries of a notice include each problem's cause.
    """

    name: str
    receiver: delivery.Receiver
    state_file: Path
    settle_ms: int
    repeat_ms: int = 0
    with_errors: bool = False


class Monitor:
    """Reads a broker's problems, and posts the news.

    Args:
        options: The monitor's settings.
        connect: Opens a connection. Each check has its own, so it reads renewed credentials.
        clock: The source of the time.
        log: Receives a line for each notice and each error.
    """

    def __init__(
        self,
        options: Options,
        connect: Callable[[], AbstractAsyncContextManager[Admin]],
        clock: Clock,
        log: Callable[[str], None],
    ) -> None:
        self._options = options
        self._connect = connect
        self._clock = clock
        self._log = log
        self._ledger = Ledger(self._load(), options.settle_ms, options.repeat_ms)
        self._paused_until_s = clock.monotonic()
        self._warning = ""

    async def check(self) -> None:
        """Read the broker once, and send a notice if one is due. A refused one is due again."""
        problems = await self._read()
        now_ms = self._clock.now_ms()
        self._ledger.observe(problems, now_ms)
        reports = self._ledger.due(now_ms)
        if not reports or self._clock.monotonic() < self._paused_until_s:
            return
        items = [self._item(report) for report in reports[: bodies.MAX_LISTED]]
        try:
            await self._post(items, len(reports))
        except delivery.Refused as error:
            self._paused_until_s = self._clock.monotonic() + error.pause_s
            self._log(f"warning: the notice was not sent: {error}")
            return
        self._ledger.record(reports, now_ms)
        self._ledger.count_notice(now_ms)
        self._save()
        for item in items:
            self._log(f"sent: {item.line}")

    async def send_test(self) -> None:
        """Send a test notice.

        Raises:
            Refused: The receiver did not accept it.
        """
        entry = {
            "kind": str(SubjectType.BROKER),
            "name": self._options.name,
            "reason": bodies.TEST,
            "isProblem": False,
            "time": bodies.timestamp(self._clock.now_ms()),
        }
        await self._post([bodies.Item(bodies.TEST_LINE, entry)], total=1)

    async def _read(self) -> list[Problem]:
        try:
            async with self._connect() as admin:
                state = await snapshot.read(admin)
        except errors.AnvilError as error:
            self._warn_once(f"cannot read the broker: {error}")
            return [broker_rules.unreachable(str(error))]
        if state.storage is None:
            self._warn_once(
                "the token cannot read every queue, so disks and backups are not checked"
            )
        else:
            self._warning = ""
        return listing.find(state)

    def _warn_once(self, warning: str) -> None:
        if warning != self._warning:
            self._log(f"warning: {warning}")
        self._warning = warning

    def _item(self, report: Report) -> bodies.Item:
        return bodies.item_of(report, self._options.name, with_errors=self._options.with_errors)

    async def _post(self, items: Sequence[bodies.Item], total: int) -> None:
        receiver = self._options.receiver
        body = bodies.build(
            receiver.format,
            f"AnvilMQ broker `{harmless(self._options.name)}`:",
            items,
            total=total,
            closing_line=lambda count: bodies.more_changes(count, "`anvilmq doctor`"),
            fields={"broker": self._options.name},
        )
        proxy = proxy_for(str(receiver.url))
        await delivery.post(receiver, body, proxy=proxy, hints=_HINTS, now_ms=self._clock.now_ms())

    def _load(self) -> list[Record]:
        path = self._options.state_file
        try:
            return msgspec.json.decode(path.read_bytes(), type=list[Record])
        except FileNotFoundError:
            return []
        except (OSError, msgspec.DecodeError) as error:
            self._log(f"warning: cannot read {path}, so current problems are sent again: {error}")
            return []

    def _save(self) -> None:
        path = self._options.state_file
        draft = path.with_name(f"{path.name}.new")
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            draft.write_bytes(msgspec.json.encode(self._ledger.records))
            draft.replace(path)
        except OSError as error:
            self._log(
                f"warning: cannot write {path}: {error.strerror}; set --state-file, or a restart "
                "sends the current problems again"
            )
