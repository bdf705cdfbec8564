"""Handlers for the example FlowTemplate that log their completion, and fail or block on request."""

import asyncio
from pathlib import Path
from typing import Any, Final

from anvilmq import Anvil, Fail, Job

app = Anvil()
BLOCK_FILE: Final = Path("/tmp/held")
"""Thumbnail jobs do not finish while this file exists."""


@app.job(queue="catalogue")
async def publish(job: Job, args: dict[str, Any]) -> None:
    log_completion(f"publish {args['day']}")


@app.job(queue="catalogue")
async def load(job: Job, args: dict[str, Any]) -> None:
    log_completion(f"load {args['prefix']}")


@app.job(queue="files")
async def split(job: Job, args: dict[str, Any]) -> None:
    if args["path"].startswith("s3://missing"):
        raise Fail("there is no such bucket")
    log_completion(f"split {args['path']} into {args['parts']}")


@app.job(queue="images")
async def thumbnails(job: Job, args: dict[str, Any]) -> None:
    if args["day"] == "no-images":
        raise Fail("there are no pictures")
    while BLOCK_FILE.exists():  # noqa: ASYNC110 - another process removes the file
        await asyncio.sleep(0.1)
    log_completion(f"thumbnails {args['day']}")


@app.job(queue="images")
async def measure(job: Job, args: Any) -> None:
    log_completion(f"measured {len(args['bulk'])}")


def log_completion(text: str) -> None:
    print(f"completed {text}", flush=True)
