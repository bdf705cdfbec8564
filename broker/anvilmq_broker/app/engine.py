"""Entry point of the engine process, which the supervisor starts."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

from anvilmq_broker.app.child_start import run_child

if TYPE_CHECKING:
    from anvilmq_broker.app.control import ControlChannel, Start


def _run(start: Start, channel: ControlChannel) -> int:
    import structlog

    from anvilmq_broker.domain.queues.limits import Limits
    from anvilmq_broker.engine.main import Config, run_engine

    settings = start.settings
    log = structlog.get_logger("anvilmq.store")
    config = Config(
        store=settings.store,
        data_dir=Path(settings.data_dir),
        postgres_url=settings.postgres_url,
        postgres_schema=settings.postgres_schema,
        postgres_ca_file=settings.postgres_ca_file,
        postgres_check_fsync=settings.postgres_check_fsync,
        durability=settings.durability,
        socket=Path(start.engine_socket),
        lock_wait_ms=settings.lock_wait,
        commit_interval_ms=settings.commit_interval,
        limits=Limits(
            max_queue_jobs=settings.max_queue_jobs,
            max_events=settings.max_events,
            max_tick_history=settings.max_tick_history,
            max_flow_depth=settings.max_flow_depth,
            max_flow_nodes=settings.max_flow_nodes,
            max_payload_bytes=settings.max_payload_bytes,
        ),
        allow_filesystem=settings.allow_filesystem,
        startup_check=settings.startup_check,
        libsql_library=settings.libsql_library,
        backup_location=settings.backup_location,
        backup_schedule=settings.backup_schedule,
        backup_keep=settings.backup_keep,
        restore_from=settings.restore_from,
        restore_hold=settings.restore_hold,
        restore_allow_empty=settings.restore_allow_empty,
        replica_name=settings.replica,
        advertise_host=(settings.advertise_host or settings.link_address.host)
        if start.link_port
        else "",
        link_port=start.link_port,
        generation=settings.generation,
        failover_timeout_ms=settings.failover_timeout,
        last_batch=start.last_batch,
    )
    return run_engine(config, channel, lambda message: log.warning("store_warning", text=message))


if __name__ == "__main__":
    sys.exit(run_child(sys.argv, _run))
