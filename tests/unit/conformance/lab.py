"""Starts successive brokers on the same data, for tests that involve a restart."""

from collections.abc import Callable

from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.store.store import SqlStore
from tests.support.clock import FakeClock
from tests.unit.engine.rig import Rig

OpenStore = Callable[[], SqlStore]
MakeEngine = Callable[[SqlStore, FakeClock], InprocEngine]


class LabRig(Rig):
    """A rig that uses the given engine and clock."""

    def __init__(self, store: SqlStore, clock: FakeClock, engine: InprocEngine) -> None:
        self.clock = clock
        self.store = store
        self.engine = engine
        self._sessions = 0


class Lab:
    """A factory for brokers. Use `async with lab.open() as rig`."""

    def __init__(self, open_store: OpenStore, make_engine: MakeEngine) -> None:
        self.clock = FakeClock()
        self._open_store = open_store
        self._make_engine = make_engine

    def open(self) -> LabRig:
        """Create an unstarted broker. Only one can run at a time."""
        store = self._open_store()
        return LabRig(store, self.clock, self._make_engine(store, self.clock))
