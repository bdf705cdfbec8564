"""Decides which queues, templates and schedulers keep a metric label once every label is taken.

The queues without one share `_other`, where any queue's worker hides the lack of another's.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from anvilmq_broker.domain.queues import throttling
from anvilmq_broker.domain.state import TERMINAL
from anvilmq_broker.engine.workers.sessions import Sessions
from anvilmq_broker.store.store import SqlStore


class QueueUse(NamedTuple):
    """The names of the queues in each kind of use.

    Attributes:
        stored: They have jobs in any state, a pause or a limit.
        live: They have unfinished jobs or workers.
        unserved: They have ready jobs but no worker.
    """

    stored: Collection[str]
    live: Collection[str]
    unserved: Collection[str]


def read_use(store: SqlStore, sessions: Sessions, ready: Iterable[str], now_ms: int) -> QueueUse:
    """Return how the queues are used. `ready` names those that have ready jobs."""
    served = set(sessions.worker_counts())
    live = set(served)
    stored = {
        queue
        for queue, controls in store.queue_controls().items()
        if throttling.applies(controls, now_ms)
    }
    for (queue, state), count in store.counts().items():
        if count:
            stored.add(queue)
        if count and state not in TERMINAL:
            live.add(queue)
    return QueueUse(stored, live, set(ready) - served)


def transfers(labelled: Iterable[str], use: QueueUse) -> list[tuple[str, str]]:
    """Return the pairs of a queue that gives up its label and the queue that takes it.

    A live queue takes the label of an empty one. Only a queue that lacks a worker also takes
    that of an idle one, so that queues with occasional jobs do not keep exchanging labels.
    """
    holders = dict.fromkeys(labelled)
    not_live = [queue for queue in holders if queue not in use.live]
    empty = [queue for queue in not_live if queue not in use.stored]
    idle = [queue for queue in not_live if queue in use.stored]
    unlabelled = sorted(queue for queue in use.live if queue not in holders)
    unserved = [queue for queue in unlabelled if queue in use.unserved]
    served = [queue for queue in unlabelled if queue not in use.unserved]
    return [
        *zip([*empty, *idle], unserved, strict=False),
        *zip(empty[len(unserved) :], served, strict=False),
    ]


def definition_transfers(
    labelled: Collection[str], defined: Collection[str], urgent: Collection[str]
) -> list[tuple[str, str]]:
    """Return the `transfers` between templates, or between schedulers.

    Any name in `defined` takes the label of one that is not. Only an urgent name also takes that
    of a defined one, and it never gives up its own.
    """
    wanting = {name for name in defined if name not in labelled}
    return transfers(labelled, QueueUse(stored=defined, live={*wanting, *urgent}, unserved=urgent))
