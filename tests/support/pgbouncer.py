"""A real PgBouncer in front of the test server."""

import os
import re
import shutil
import subprocess
from contextlib import contextmanager

from tests.support import debian, postgres
from tests.support.broker_process import free_ports
from tools.cluster import settings

_PREFIX = settings.CACHE / "pgbouncer"


def _command():
    """Return the command that runs PgBouncer, unpacking it from Debian if necessary."""
    if path := shutil.which("pgbouncer"):
        return [path]
    binary = _PREFIX / "usr/sbin/pgbouncer"
    if not binary.exists():
        assert shutil.which("apt-get"), "install pgbouncer and add it to the PATH"
        debian.unpack("pgbouncer", _PREFIX)
        dependencies = subprocess.check_output(["apt-cache", "depends", "pgbouncer"], text=True)
        for library in re.findall(r"\blib(?:event|c-?ares)\S*", dependencies):
            debian.unpack(library, _PREFIX)
    return [
        "env",
        f"LD_LIBRARY_PATH={':'.join(map(str, _PREFIX.glob('usr/lib/*-linux-*')))}",
        binary,
    ]


@contextmanager
def serve(directory, pool_mode):
    """Yield a URL that reaches the shared test server through PgBouncer."""
    (port,) = free_ports(1)
    config = directory / "pgbouncer.ini"
    config.write_text(f"""
[databases]
postgres = host=127.0.0.1 port={postgres.server().port} user=broker password={postgres.PASSWORD}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = {pool_mode}
""")
    user = ["--user=nobody"] if os.getuid() == 0 else []
    with subprocess.Popen(
        [*_command(), *user, config], stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            assert any("process up" in line for line in process.stderr), "PgBouncer did not start"
            yield f"postgresql://broker:{postgres.PASSWORD}@127.0.0.1:{port}/postgres"
        finally:
            process.kill()


if __name__ == "__main__":
    # Install it before parallel tests need it.
    _command()
