"""kopf handlers that forward watch events to the reconciler.

We use raw event handlers. For create and update handlers, kopf would write bookkeeping data to
every object, and an event older than that data would invoke the handler again with stale state.
"""

from typing import Any

import kopf

from anvilmq_operator import model
from anvilmq_operator.controllers.reconciler import Reconciler
from anvilmq_operator.plan.runs.run import needs_cancellation


def register(
    registry: kopf.OperatorRegistry,
    reconciler: Reconciler,
    kinds: tuple[str, ...],
    *,
    with_finalizer: bool,
) -> None:
    """Register the watch and deletion handlers.

    If `with_finalizer` is true, deleting an unfinished FlowRun blocks until its flow is cancelled.
    Namespaced installations must disable this. Deleting a namespace removes their RoleBinding
    first, so the finalizer could never be removed.
    """
    for kind in kinds:
        if kind in model.WORKLOADS:
            _watch(registry, reconciler, kind, ("apps", "v1", model.WORKLOADS[kind]))
        else:
            _watch(registry, reconciler, kind, (model.GROUP, model.VERSION, model.PLURALS[kind]))

    if with_finalizer:

        @kopf.on.delete(
            model.GROUP,
            model.VERSION,
            model.PLURALS[model.FLOW_RUN],
            id="let-go",
            registry=registry,
            when=_needs_cancellation,
        )
        async def finalize(body: kopf.Body, **_: Any) -> None:
            await reconciler.finalize(body)


def _watch(
    registry: kopf.OperatorRegistry,
    reconciler: Reconciler,
    kind: str,
    selector: tuple[str, str, str],
) -> None:
    @kopf.on.event(*selector, id="observe", registry=registry)
    async def observe(body: kopf.Body, type: str | None, **_: Any) -> None:
        reconciler.handle_event(kind, type, body)


def _needs_cancellation(body: kopf.Body, **_: Any) -> bool:
    return needs_cancellation(model.resource(model.FLOW_RUN, body))
