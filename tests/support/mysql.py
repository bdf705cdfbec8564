"""A real MySQL server for tests, which listens only on a Unix socket."""

import getpass
import subprocess
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

from tools.cluster.packages import install_from_conda

_PREFIX = Path.home() / ".cache/anvilmq/mysql"


def find_binary() -> Path:
    """Return the path of `mysqld`, installing it from conda-forge if necessary."""
    install_from_conda(_PREFIX, "mysql-server=9.6")
    return _PREFIX / "bin/mysqld"


@contextmanager
def serve():
    """Run a server, and yield the SQLAlchemy URL of an empty database."""
    with tempfile.TemporaryDirectory(prefix="anvilmq-") as directory:
        log, script, socket = (
            Path(directory, name) for name in ("server.log", "init.sql", "mysql.sock")
        )
        script.write_text("CREATE DATABASE shop;\n")
        command = [
            find_binary(),
            "--no-defaults",
            f"--user={getpass.getuser()}",
            f"--datadir={directory}/data",
        ]
        subprocess.run([*command, "--initialize-insecure", f"--init-file={script}"], check=True)
        command += ["--skip-networking", "--mysqlx=OFF", f"--socket={socket}"]
        with log.open("wb") as output, subprocess.Popen(command, stderr=output) as server:
            try:
                while "ready for connections" not in log.read_text():
                    assert server.poll() is None, log.read_text()
                    time.sleep(0.1)
                yield f"mysql+pymysql://root@/shop?unix_socket={socket}"
            finally:
                server.kill()


if __name__ == "__main__":
    print(f"Using MySQL from {find_binary()}")
