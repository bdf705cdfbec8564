"""`anvilmq outbox relay` runs without a worker."""

import contextlib

import httpx

from anvilmq import Anvil
from tests.e2e.docs.snippets import Command, Shell, Snippet
from tests.e2e.kubernetes.waiting import wait_until
from tests.support.broker_process import BrokerProcess, free_ports

ORDERS = """
import sqlalchemy as sa
from anvilmq import Anvil
from anvilmq.contrib.sqlalchemy import Outbox

app, other, engine = Anvil(), Anvil(), sa.create_engine("sqlite:///shop.db")
outbox = Outbox(sa.MetaData())
outbox.add_relay(app, engine)

if __name__ == "__main__":
    outbox.table.create(engine)
    with engine.begin() as connection:
        connection.execute(outbox.insert(app.ref("orders", "ship"), 17))
        connection.execute(outbox.table.insert().values(queue="orders", name="ship", lane="", job=b"damaged"))
"""


def test_relay_adds_jobs_and_serves_metrics_without_any_handler(tmp_path):
    (port,) = free_ports(1)

    def get(path):
        with contextlib.suppress(httpx.HTTPError):
            return httpx.get(f"http://127.0.0.1:{port}{path}", timeout=60).raise_for_status().text
        return ""

    with (
        BrokerProcess(tmp_path) as broker,
        Shell(tmp_path, {"ANVILMQ_URL": broker.url}) as shell,
        Anvil(broker.url) as app,
    ):
        shell.write(Snippet("python", "orders.py", ORDERS))
        shell.type(Command("python orders.py", ""))
        shell.type(
            Command("! anvilmq outbox relay orders:other 2>&1", "…has no outbox; call add_relay…")
        )
        shell.leave_running(f"anvilmq outbox relay orders:app --http 127.0.0.1:{port}")
        wait_until(
            lambda: "anvilmq_worker_outbox_failures_total 1.0" in get("/metrics"),
            "the damaged row is counted",
        )
        assert [job.payload for job in app.queue("orders").jobs_sync()] == [17]
        assert "\nanvilmq_outbox_rows " in get("/metrics")
        assert get("/readyz") == "ok\n"
    assert "does not contain a valid job" in (tmp_path / "running-0.log").read_text()
