"""An app that passes jobs to one handler."""

from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq.jobs import ANY_NAME, JobDef, Registry

Handler = Callable[[Job, bytes], Coroutine[Any, Any, object]]


class _AnyNameRegistry(Registry):
    def find(self, queue: str, name: str) -> JobDef[Any, Any] | None:
        return super().find(queue, ANY_NAME)


def create_app(handler: Handler, queues: Sequence[str], names: Sequence[str] = ()) -> Anvil:
    """Create an app that runs the jobs with the given names, or every job if there are none.

    Raises:
        ValueError: A queue or job name is invalid.
    """
    app = Anvil()
    if not names:
        app.registry = _AnyNameRegistry()
    for name in dict.fromkeys(names or [ANY_NAME]):
        app.job(queue=queues[0], name=name, extra_queues=queues[1:])(handler)
    return app
