"""Runs a RabbitMQ server on loopback, with its data in one directory."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.peers import install, systems
from tests.support.broker_process import free_ports
from tools.cluster import packages

VERSION = "4.2.5"


@contextmanager
def serve(directory: Path) -> Iterator[str]:
    """Yield the server's URL."""
    prefix, log = install.BUILD / "rabbitmq", directory / "server.log"
    packages.install_from_conda(prefix, f"rabbitmq-server={VERSION}")
    port, distribution_port, epmd_port = map(str, free_ports(3))
    environment = os.environ | {
        "PATH": f"{prefix}/lib/rabbitmq/sbin:{prefix}/bin:{os.environ['PATH']}",
        "HOME": str(directory),
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": epmd_port,
        "RABBITMQ_NODENAME": "bench@localhost",
        "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
        "RABBITMQ_NODE_PORT": port,
        "RABBITMQ_DIST_PORT": distribution_port,
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
        "RABBITMQ_MNESIA_BASE": str(directory),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(directory / "plugins"),
        "RABBITMQ_LOGS": "-",
    }
    with log.open("w") as output, ExitStack() as stack:
        # Erlang would otherwise start its port mapper as a daemon that outlives the server.
        for program in ("epmd", "rabbitmq-server"):
            process = subprocess.Popen(
                program,
                cwd=directory,
                env=environment,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
            stack.callback(os.killpg, stack.enter_context(process).pid, signal.SIGKILL)
        systems.wait_ready(process, log)
        yield f"amqp://127.0.0.1:{port}"
