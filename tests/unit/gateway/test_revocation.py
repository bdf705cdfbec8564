"""A waiting call follows changes to its token, and `admin` alone does not reveal payloads."""

import asyncio
import json

import pytest

from anvilmq_broker.gateway.auth.tokens import TokensFile
from anvilmq_broker.gateway.status import Failure
from anvilmq_proto.v1 import job_service_pb2, types_pb2
from tests.support.faulty_transport import run_until_idle
from tests.unit.gateway.harness import PATHS, ErrorDetails
from tests.unit.gateway.samples import spec

BEARER = {"authorization": "Bearer secret"}
CLAIM = {
    "worker": {"worker_id": "w"},
    "queues": ["q"],
    "max_jobs": 1,
    "wait_ms": 50_000,
    "metadata": BEARER,
}
CHANGES = pytest.mark.parametrize(
    ("change", "reason"),
    [({"token": "other"}, "TOKEN_INVALID"), ({"queue": "other"}, "SCOPE_MISSING")],
)


@pytest.fixture
async def secured(start, tmp_path):
    """A harness whose `grant` function replaces the only token."""

    def write(token="secret", queue="q", scopes=("produce", "work", "read")):
        grants = [{"scope": scope, "queues": [queue]} for scope in scopes]
        (tmp_path / "new").write_text(
            json.dumps([{"name": "app", "token": token, "scopes": grants}])
        )
        return (tmp_path / "new").replace(tmp_path / "tokens")

    def grant(**entry):
        write(**entry)
        tokens.reload_if_changed(harness.gateway.reauthorize)

    tokens = TokensFile(write())
    harness = await start(authenticator=tokens)
    harness.grant = grant
    return harness


async def waiting(call):
    task = asyncio.ensure_future(call)
    await run_until_idle()
    assert not task.done()
    return task


@CHANGES
@pytest.mark.parametrize("claim_id", ["", "c1"])
async def test_waiting_claim_ends_and_takes_no_later_job(secured, change, reason, claim_id):
    claim = await waiting(secured.rejection("ClaimJobs", claim_id=claim_id, **CLAIM))
    secured.grant(**change)
    await run_until_idle()
    await secured.add()
    assert (await claim).reason == reason
    assert [job.starts for job in await secured.claim()] == [1]


@CHANGES
async def test_job_that_was_claimed_as_the_token_changed_returns_to_its_queue(
    secured, change, reason
):
    await secured.add()
    gates = secured.link.hold()
    claim = await waiting(secured.rejection("ClaimJobs", **CLAIM))
    gates[0].set()
    # Let the result reach the long poll, but not its handler.
    while not all(poll.done() for poll in secured.context._polls):  # noqa: ASYNC110
        await asyncio.sleep(0)
    secured.grant(**change)
    assert (await claim).reason == reason
    await run_until_idle()
    assert [job.starts for job in await secured.claim()] == [1]


@CHANGES
async def test_waiting_for_a_result_ends(secured, change, reason):
    (job_id,) = await secured.add()
    wait = await waiting(
        secured.rejection("WaitJob", job_id=job_id, wait_ms=50_000, metadata=BEARER)
    )
    secured.grant(**change)
    await secured.admin.call("CancelJob", job_id=job_id)
    assert (await wait).reason == reason


@CHANGES
@pytest.mark.parametrize("is_active", [False, True])
async def test_waiting_for_a_result_ends_before_the_job_does(secured, change, reason, is_active):
    (job_id,) = await secured.add()
    if is_active:
        await secured.claim()
    wait = await waiting(
        secured.rejection("WaitJob", job_id=job_id, wait_ms=50_000, metadata=BEARER)
    )
    secured.grant(**change)
    await run_until_idle()
    assert wait.result().reason == reason


async def test_reload_that_still_covers_the_queue_keeps_the_deadline_of_a_wait(secured):
    (job_id,) = await secured.add()
    wait = await waiting(secured.call("WaitJob", job_id=job_id, wait_ms=5_000, metadata=BEARER))
    await secured.engine.advance(3_000)
    secured.grant(queue="q*")
    await run_until_idle()
    await secured.engine.advance(1_999)
    assert not wait.done()
    await secured.engine.advance(1)
    await run_until_idle()
    assert not wait.result().finished


async def test_request_that_is_sent_after_the_revocation_is_rejected(secured):
    request = asyncio.get_running_loop().create_future()
    call = await waiting(secured.gateway.unary(PATHS["AddJob"], lambda: request, BEARER, None))
    secured.grant(token="other")
    request.set_result(job_service_pb2.AddJobRequest(job=spec()).SerializeToString())
    with pytest.raises(Failure) as caught:
        await call
    assert ErrorDetails.of(caught.value).reason == "TOKEN_INVALID"


async def test_reload_that_keeps_the_permission_leaves_a_claim_waiting(secured):
    claim = await waiting(secured.call("ClaimJobs", **CLAIM))
    secured.grant(scopes=["work"])
    await secured.add()
    assert len((await claim).deliveries) == 1


async def test_admin_can_cancel_one_job(secured):
    (job_id,) = await secured.add()
    secured.grant(scopes=["admin"])
    assert (
        await secured.call("CancelJob", job_id=job_id, metadata=BEARER)
    ).state == types_pb2.JOB_STATE_CANCELLED


@pytest.mark.parametrize("may_read", [False, True])
async def test_admin_calls_return_payloads_only_with_the_read_scope(secured, may_read):
    private = {"data": b'"private"', "headers": {"key": "private"}}
    (job_id,) = await secured.add(**private)
    scheduler = {"name": "s", "spec": {"schedule": {"every_ms": 60_000}, "job": spec(**private)}}
    await secured.admin.call("UpsertScheduler", scheduler=scheduler)
    secured.grant(scopes=["admin", "read"] if may_read else ["admin"])
    for response in (
        await secured.call("UpdateJob", job_id=job_id, priority=1, metadata=BEARER),
        await secured.call("SetSchedulerSuspended", name="s", suspended=True, metadata=BEARER),
    ):
        assert response.SerializeToString().count(b"private") == (2 if may_read else 0)
