"""The query that autoscalers use to decide how many workers a queue needs."""

import msgspec


class GetDemand(msgspec.Struct, frozen=True, array_like=True, tag=900):
    """Count the jobs in a queue that need a worker now. Returns Demand, which is zero for an
    unknown queue.
    """

    queue: str


class Demand(msgspec.Struct, frozen=True, array_like=True, tag=901):
    """The number of jobs that additional workers could start, and the number already running."""

    runnable: int = 0
    active: int = 0
