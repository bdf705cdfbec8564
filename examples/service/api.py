"""The service's HTTP API. Serve it with `uvicorn --factory service.api:create_api`."""

import os
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from typing import Annotated

from fastapi import APIRouter, Body, FastAPI, Header, HTTPException

from anvilmq import JobNotFound, Unavailable

from .jobs import Event, app, record_event, request_id

router = APIRouter()


@router.put("/customers/{customer}/events/{event_id}", status_code=202)
async def add_event(
    customer: str,
    event_id: str,
    tags: Annotated[set[str], Body()],
    x_request_id: Annotated[str, Header()] = "",
) -> dict[str, str]:
    request_id.set(x_request_id or uuid.uuid4().hex)
    event = Event(customer=customer, tags=tags, received_at=datetime.now(UTC))
    try:
        handle = await record_event.add(
            event,
            group_id=customer,
            idempotency_key=f"{customer}/{event_id}",
            match_key_only=True,
            timeout="10s",
        )
    except Unavailable:
        raise HTTPException(503) from None
    return {"job": handle.id}


@router.get("/jobs/{job_id}")
async def get_job(job_id: str) -> dict[str, str]:
    try:
        info = await app.handle(job_id).info()
    except JobNotFound:
        raise HTTPException(404) from None
    return {"name": info.name, "state": info.state}


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with app:  # Waits for pending adds on shutdown.
        yield


def create_api() -> FastAPI:
    app.configure(os.environ.get("CRM_BROKER_URL"))
    api = FastAPI(lifespan=lifespan)
    api.include_router(router)
    return api
