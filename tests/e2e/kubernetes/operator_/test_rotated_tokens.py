"""The operator and the runner keep working after their ServiceAccount's token is replaced.

The API server issues each token bound to a Secret, and rejects the token once that Secret is
deleted. This takes seconds, whereas the shortest token expires after ten minutes.
"""

import asyncio
import ssl

import httpx
import pytest

from anvilmq import Anvil
from anvilmq_operator.pools import RunnerConfig
from anvilmq_operator.render.pool import RUNNER_ROLE
from anvilmq_operator.runner import program
from anvilmq_operator.settings import Access
from anvilmq_pods.handlers import Handler, Pool
from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.operator_ import rpc
from tests.e2e.kubernetes.operator_.process import mark_broker_ready
from tests.e2e.kubernetes.resources import scheduler
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster.kubectl import Kubectl

pytestmark = pytest.mark.thorough


class TokenFile:
    """Keeps a ServiceAccount's token in a file, as the kubelet does."""

    def __init__(self, kubectl, account, credentials):
        host, port = credentials.api_server
        directory = credentials.directory
        self.access = Access(f"https://{host}:{port}", directory / "token", directory / "ca.crt")
        self._kubectl = kubectl
        self._account = account
        self._secret = f"token-of-{credentials.namespace}"
        self._issue(f"{self._secret}-first")

    def rotate(self):
        """Replace the token, and wait until the API server rejects the previous one."""
        previous = self.access.token_file.read_text()
        assert self._status_with(previous) == 200
        self._issue(f"{self._secret}-second")
        self._kubectl("delete", "secret", f"{self._secret}-first")
        wait_until(lambda: self._status_with(previous) == 401, "the previous token is rejected")

    def _issue(self, secret):
        self._kubectl("create", "secret", "generic", secret)
        binding = ("--bound-object-kind=Secret", f"--bound-object-name={secret}")
        staged = self.access.token_file.with_suffix(".new")
        staged.write_text(self._kubectl("create", "token", self._account, *binding).strip())
        staged.replace(self.access.token_file)

    def _status_with(self, token):
        tls = ssl.create_default_context(cafile=self.access.ca_file)
        tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        response = httpx.get(
            f"{self.access.server}/api",
            headers={"Authorization": f"Bearer {token}"},
            verify=tls,
            trust_env=False,
            timeout=30,
        )
        return response.status_code


def test_operator_reconciles_with_a_rotated_token(kubectl, credentials, start_operator, broker):
    token = TokenFile(Kubectl("default"), "anvilmq-operator", credentials)
    # Idle watches are reopened quickly, so kopf also meets the rejection.
    operator = start_operator(watch_timeout_seconds=3)
    kubectl.apply(scheduler("before"))
    mark_broker_ready(kubectl)
    kubectl.wait_for_reason("jobscheduler/before", "Applied")

    token.rotate()
    operator.wait_for_resync()
    kubectl.apply(scheduler("after"))
    kubectl.wait_for_reason("jobscheduler/after", "Applied")

    assert set(rpc.schedulers(broker)) == {"before", "after"}
    assert operator.metric("anvilmq_operator_api_requests_total", 'code="200"') > 0
    assert operator.metric("anvilmq_operator_api_requests_total", 'code="401"') == 0
    assert operator.stop() == 0


async def test_runner_runs_a_pod_with_a_rotated_token(kubectl, credentials, broker):
    script = "echo working; echo 42 > /dev/termination-log"
    handler = pools.pod_handler("work", pools.container(script))
    kubectl.wait("--for=create", "serviceaccount/default")
    kubectl.apply(pools.pool("batch", handlers=[handler]))
    kubectl("create", "serviceaccount", "runner")
    subject = f"--serviceaccount={kubectl.namespace}:runner"
    kubectl("create", "rolebinding", "runner", f"--clusterrole={RUNNER_ROLE}", subject)
    token = TokenFile(kubectl, "runner", credentials)
    pool = Pool(kubectl.namespace, "batch", kubectl.get("workerpool/batch")["metadata"]["uid"])
    config = RunnerConfig(pool, ("batch",), 1, (Handler("work", handler["pod"]),))

    async with (
        Anvil(broker.url) as app,
        program.running(app, config, token.access) as (worker, stop),
    ):
        before = await app.ref("batch", "work").add(None, max_attempts=1)
        assert await before.result(timeout=pools.WAIT) == 42

        await asyncio.to_thread(token.rotate)
        after = await app.ref("batch", "work").add(None, max_attempts=1)
        assert await after.result(timeout=pools.WAIT) == 42
        assert "working" in await asyncio.to_thread(pools.log, app, after)
        stop()
        await worker.wait()
