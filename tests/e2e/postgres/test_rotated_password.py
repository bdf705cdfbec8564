"""A broker whose password has been rotated exits, so that its container restarts with the new
Secret.
"""

import pytest

from anvilmq import Anvil
from tests.support import postgres
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import wait_until

DISCONNECT = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'broker'"


@pytest.fixture(scope="module")
def server():
    """Provide a server of its own, because the password belongs to all of a server's tests."""
    return postgres.Server()


def test_broker_survives_a_brief_rejection_and_exits_after_a_lasting_one(server, tmp_path):
    url = server.create_database()
    broker = BrokerProcess(
        tmp_path, settings={"ANVILMQ_STORE": "postgres", "ANVILMQ_POSTGRES_URL": url}
    )
    with broker:
        server.execute("ALTER ROLE broker PASSWORD 'rotated'")
        with Anvil(broker.url) as app:
            job_id = app.ref("mail", "send").add_sync(None).id
        server.execute(DISCONNECT)
        wait_until(lambda: "database_auth_failed" in broker.log.read_text())
        server.execute(f"ALTER ROLE broker PASSWORD '{postgres.PASSWORD}'")
        broker.wait_ready()

        server.execute("ALTER ROLE broker PASSWORD 'rotated'")
        server.execute(DISCONNECT)
        # The manual's systemd service would not restart the broker after exit code 78.
        assert broker.process.wait(120) == 1
        assert "DatabaseAuthFailed" in broker.log.read_text().splitlines()[-1]

        broker.settings["ANVILMQ_POSTGRES_URL"] = url.replace(postgres.PASSWORD, "rotated")
        broker.start()
        with Anvil(broker.url) as app:
            assert app.handle(job_id).state_sync() == "waiting"
