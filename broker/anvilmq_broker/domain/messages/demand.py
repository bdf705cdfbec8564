"""The query that autoscalers use to decide how many workers a queue needs."""

import msgspec


class GetDemand(msgspec.Struct, frozen=True, array_like=True, tag=900):
    """Count a queue's jobs that need a worker now. Returns Demand, zero for an unknown queue."""

    queue: str


class Demand(msgspec.Struct, frozen=True, array_like=True, tag=901):
    """The number of jobs that additional workers could start, and the number already running."""

    runnable: int = 0
    active: int = 0
