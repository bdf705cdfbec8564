"""A broker on a manual clock, which a monitor watches."""

from contextlib import asynccontextmanager

from anvilmq import errors
from anvilmq._transport.clock import SystemClock
from anvilmq_monitoring.monitor import Monitor, Options
from anvilmq_monitoring.notices.bodies import Format
from anvilmq_monitoring.notices.delivery import parse_receiver
from anvilmq_proto.v1.worker_service_pb2 import SETTLE_OUTCOME_COMPLETE, SettleJobsRequest
from tests.support.sample_shop import Shop

MINUTE_MS = 60_000


class BrokerTime(SystemClock):
    """A client's clock that shows the broker's time."""

    def __init__(self, clock):
        super().__init__()
        self._broker_clock = clock

    def now_ms(self):
        return self._broker_clock.wall_ms()

    def monotonic(self):
        return self._broker_clock.monotonic_ms() / 1_000


class Watched(Shop):
    """Acts as a producer and a worker, while a monitor with the default timers watches."""

    def __init__(self, admin, engine, clock, chat, directory):
        super().__init__(admin)
        self.engine = engine
        self.clock = clock
        self.chat = chat
        self.state_file = directory / "monitor.json"
        self.is_down = False
        self.log = []
        self.restart_monitor()

    def restart_monitor(self, format=Format.JSON, **options):
        receiver = parse_receiver(self.chat.url, "", format)
        settings = Options("shop", receiver, self.state_file, 5 * MINUTE_MS, **options)
        self.monitor = Monitor(settings, self._connect, BrokerTime(self.clock), self.log.append)

    async def work_off(self, queue):
        """Complete the jobs that are ready now, if there are any."""
        while deliveries := await self.claim(queue, 100):
            settlements = [
                {
                    "job_id": one.job_id,
                    "lease_token": one.lease_token,
                    "outcome": SETTLE_OUTCOME_COMPLETE,
                }
                for one in deliveries
            ]
            await self.admin.settle_jobs(SettleJobsRequest(settlements=settlements))

    async def wait(self, minutes, step=1):
        """Let time pass, and let the monitor check after each step of some minutes."""
        for _ in range(minutes // step):
            await self.engine.advance(step * MINUTE_MS)
            await self.monitor.check()

    @asynccontextmanager
    async def _connect(self):
        if self.is_down:
            raise errors.Unavailable("connection refused")
        yield self.admin
