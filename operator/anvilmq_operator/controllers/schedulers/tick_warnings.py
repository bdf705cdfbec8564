"""Posts the broker's warnings about ticks that an edit changes, or a trigger may repeat."""

from collections.abc import Iterable

from anvilmq_operator import model
from anvilmq_operator.controllers.context import Context


async def post(ctx: Context, resource: model.Resource, warnings: Iterable[str]) -> None:
    """Post one Event for each warning."""
    for warning in warnings:
        await ctx.events.post(resource, "TickWarning", warning, warning=True)
