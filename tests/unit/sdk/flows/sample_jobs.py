"""Handlers for the steps of graphs."""

# Many applications use this import, which turns the annotations of their handlers into strings.
from __future__ import annotations

from typing import Any

import msgspec

from anvilmq import Anvil, Fail, Job


class Point(msgspec.Struct):
    x: int


class Jobs:
    """A sample app that records the payloads of `echo`."""

    def __init__(self, **options: Any) -> None:
        self.app = app = Anvil(**options)
        self.echoed: list[Any] = []
        self.failures = 0

        @app.job(queue="work")
        async def echo(job: Job, value: Any) -> Any:
            self.echoed.append(value)
            return value

        @app.job(queue="math")
        async def double(job: Job, number: int) -> int:
            if self.failures:
                self.failures -= 1
                raise Fail("not now")
            return 2 * number

        @app.job(queue="math")
        def total(job: Job, numbers: list[int]) -> Point:
            return Point(sum(numbers))

        @app.job(queue="math")
        async def large(job: Job, _: None) -> str:
            return "x" * 200_000

        self.echo, self.double, self.total, self.large = echo, double, total, large
