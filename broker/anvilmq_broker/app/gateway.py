"""Entry point of a gateway process, which the supervisor starts."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

from anvilmq_broker.app.child_start import run_child

if TYPE_CHECKING:
    from anvilmq_broker.app.control import ControlChannel, Start
    from anvilmq_broker.app.settings import Settings
    from anvilmq_broker.gateway.auth.tls import TlsFiles


def _run(start: Start, channel: ControlChannel) -> int:
    from anvilmq_broker.app.control import link_credentials
    from anvilmq_broker.domain.errors import StartupError
    from anvilmq_broker.gateway import main
    from anvilmq_broker.gateway.auth.tls import TlsInvalid
    from anvilmq_broker.gateway.context import Identity
    from anvilmq_broker.gateway.limits import Limits
    from anvilmq_broker.gateway.server import BindFailed, Binding
    from anvilmq_common.tokens_file import TokensInvalid

    settings = start.settings
    config = main.Config(
        index=start.index,
        engine_socket=Path(start.engine_socket),
        binding=Binding(
            start.grpc_host,
            start.grpc_port,
            _tls_files(settings),
            settings.reflection,
            settings.keepalive,
        ),
        identity=Identity.of_this_build(settings.namespace, settings.replica, settings.gateways),
        limits=Limits(
            settings.max_payload_bytes,
            settings.max_flow_depth,
            settings.max_flow_nodes,
            settings.max_flow_bulk,
        ),
        tokens_file=Path(settings.tokens_file) if settings.auth == "token" else None,
        grace_ms=settings.grace,
        link_credentials=link_credentials(settings),
        memory_bytes=settings.gateway_memory,
        memory_grows=settings.gateway_memory_grows,
        valid_files=start.valid_files,
        audits=settings.audit == "on",
    )
    try:
        return main.run(config, channel)
    except TokensInvalid as invalid:
        raise StartupError("tokens_invalid", f"ANVILMQ_TOKENS_FILE: {invalid}") from invalid
    except TlsInvalid as invalid:
        raise StartupError("tls_invalid", str(invalid)) from invalid
    except BindFailed as failed:
        raise StartupError("address_taken", f"ANVILMQ_GRPC_ADDRESS: {failed}") from failed


def _tls_files(settings: Settings) -> TlsFiles | None:
    from anvilmq_broker.gateway.auth.tls import TlsFiles

    if not settings.tls_cert_file:
        return None
    client_ca = Path(settings.tls_client_ca_file) if settings.tls_client_ca_file else None
    return TlsFiles(Path(settings.tls_cert_file), Path(settings.tls_key_file), client_ca)


if __name__ == "__main__":
    sys.exit(run_child(sys.argv, _run))
