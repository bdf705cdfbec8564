"""A broker on PostgreSQL exports the metrics that the reference lists for it."""

from tests.support import postgres
from tests.support.broker_process import BrokerProcess
from tests.support.metrics_reference import documented, exported
from tests.support.waiting import until


async def test_broker_exports_the_documented_postgres_metrics(tmp_path):
    with (
        postgres.server().schema() as url,
        BrokerProcess(
            tmp_path, settings={"ANVILMQ_STORE": "postgres", "ANVILMQ_POSTGRES_URL": url}
        ) as broker,
    ):
        await until(lambda: exported(broker) >= documented(postgres=True), in_thread=True)
        assert exported(broker) - documented(postgres=False) == documented(postgres=True)
