"""An in-memory broker that a monitor watches."""

import pytest

from anvilmq._transport.loopback import Loopback
from anvilmq.admin import Admin
from anvilmq_broker.app.inproc import Inproc
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.store.memory import MemoryStore
from tests.support.chat import running_chat
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.unit.monitoring.watched import Watched


@pytest.fixture
async def shop(tmp_path):
    clock = FakeClock()
    engine = InprocEngine(MemoryStore(rng=SeededRandom()), clock, held=True)
    broker = Inproc(engine, clock=clock)
    await broker.start()
    async with running_chat() as chat:
        yield Watched(Admin(Loopback(broker), timeout_s=60), engine, clock, chat, tmp_path)
    await broker.stop()
