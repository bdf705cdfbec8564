"""The metrics reference matches what a running broker exports."""

from tests.support.broker_process import BrokerProcess
from tests.support.metrics_reference import documented, exported


def test_broker_exports_exactly_the_documented_metrics(tmp_path):
    with BrokerProcess(
        tmp_path, settings={"ANVILMQ_BACKUP_LOCATION": str(tmp_path / "backups")}
    ) as broker:
        assert exported(broker) == documented(postgres=False)
