"""Handlers for the example FlowTemplate that return their arguments."""

from typing import Any

from anvilmq import Anvil, Job

app = Anvil()


@app.job(queue="catalogue")
async def publish(job: Job, args: dict[str, Any]) -> dict[str, Any]:
    return {"args": args, "after": sorted(await job.children(dict))}


@app.job(queue="catalogue")
async def load(job: Job, args: dict[str, Any]) -> dict[str, Any]:
    return args


@app.job(queue="files")
async def split(job: Job, args: dict[str, Any]) -> dict[str, Any]:
    return args


@app.job(queue="images")
async def thumbnails(job: Job, args: dict[str, Any]) -> dict[str, Any]:
    return args
