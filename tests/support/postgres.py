"""A real PostgreSQL server for tests, shared by all tests in a process."""

import atexit
import functools
import itertools
import os
import pwd
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg

from tests.support.broker_process import free_ports
from tools.cluster import packages

PASSWORD = "s3cret-test-password"
VERSION = int(os.environ.get("ANVILMQ_TEST_POSTGRES_VERSION", "18"))
_INSTALL_DIR = Path(tempfile.gettempdir()) / f"anvilmq-postgresql-{os.getuid()}"
_START_TIMEOUT_S = 60
_DELETE_ALL_DATA = """
SET lock_timeout = '10s';
SET synchronous_commit = off;
SET session_replication_role = replica;  -- Disables foreign key checks.
DO $$ DECLARE name text; BEGIN
    FOR name IN SELECT tablename FROM pg_tables WHERE schemaname = current_schema() LOOP
        EXECUTE CASE name
            WHEN 'engine' THEN 'UPDATE engine SET now_ms = 0, next_number = 1, next_front = -1, next_event = 1'
            WHEN 'anvilmq_schema' THEN 'UPDATE anvilmq_schema SET last_scheduler_id = 0'
            ELSE format('DELETE FROM %I', name)
        END;
    END LOOP;
END $$
"""


def find_binaries() -> Path:
    """Return the bin directory of the selected major version, installing it from conda-forge if
    necessary.
    """
    candidates = [*Path("/usr/lib/postgresql").glob("*/bin"), *map(Path, os.get_exec_path())]
    for directory in candidates:
        if (directory / "postgres").exists() and (directory / "initdb").exists():
            version = subprocess.check_output([directory / "postgres", "--version"], text=True)
            if int(re.findall(r"\d+", version)[0]) == VERSION:
                return directory
    return install(VERSION)


def install(version: int) -> Path:
    """Install a major version from conda-forge, and return its bin directory."""
    # The temporary directory is used because the server cannot run as root, and so cannot read
    # root's home.
    _INSTALL_DIR.mkdir(mode=0o755, exist_ok=True)
    assert _INSTALL_DIR.lstat().st_uid == os.getuid(), f"{_INSTALL_DIR} belongs to another user"
    prefix = _INSTALL_DIR / str(version)
    if not (prefix / "bin/postgres").exists():
        assert shutil.which("micromamba"), f"put PostgreSQL {version} or micromamba on PATH"
        packages.install_from_conda(prefix, f"postgresql={version}")
    return prefix / "bin"


class Server:
    """A server on a free port. Brokers connect with a password as a role that is not a superuser.

    If `primary` is given, the new server becomes its synchronous standby.
    """

    def __init__(self, host: str = "127.0.0.1", primary: Server | None = None) -> None:
        self.host = host
        self._binaries = find_binaries()
        self._directory = Path(tempfile.mkdtemp(prefix="anvilmq-pg-"))
        self._schemas = itertools.count()
        self._recycled: list[str] = []
        self._launcher: list[str] = []
        if os.getuid() == 0:
            user = pwd.getpwnam("nobody")
            os.chown(self._directory, user.pw_uid, user.pw_gid)
            # With `user`, subprocess would call fork(), and gRPC's handler can abort the child.
            identity = [f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
            self._launcher = ["setpriv", *identity]
        (self.port,) = free_ports(1)
        atexit.register(self._remove)
        if primary is None:
            self._initialize()
        else:
            self._replicate(primary)

    def _initialize(self) -> None:
        self._run("initdb", "-U", "admin", "-E", "UTF8", "--no-locale", "--no-sync", "--auth=trust")
        rules = "local all,replication all trust\nhost all all all scram-sha-256\n"
        (self._directory / "data/pg_hba.conf").write_text(rules)
        self.start()
        self.execute(f"CREATE ROLE broker LOGIN PASSWORD '{PASSWORD}'")

    def _replicate(self, primary: Server) -> None:
        source = f"host={primary._directory} port={primary.port} user=admin"
        self._run(
            "pg_basebackup", "-d", source, "--write-recovery-conf", "--checkpoint=fast", "--no-sync"
        )
        self.start()
        primary.execute("ALTER SYSTEM SET synchronous_standby_names = '*'")
        primary.execute("SELECT pg_reload_conf()")

    def start(self) -> None:
        options = f"-h {self.host} -p {self.port} -k {self._directory} -c autovacuum=off -c scram_iterations=1"
        self._run("pg_ctl", "start", "-l", "server.log", "-t", str(_START_TIMEOUT_S), "-o", options)

    def crash(self) -> None:
        """Stop without a checkpoint, so that the next start runs crash recovery."""
        self._run("pg_ctl", "stop", "-m", "immediate")

    def restart(self, **settings: object) -> None:
        """Restart on the loopback address. Omitted settings return to PostgreSQL's defaults."""
        flags = " ".join(f"-c {name}={value}" for name, value in settings.items())
        self._run(
            "pg_ctl",
            "restart",
            "-l",
            "server.log",
            "-o",
            f"-h 127.0.0.1 -p {self.port} -k {self._directory} {flags}",
        )

    def write_file(self, name: str, content: bytes = b"") -> None:
        """Create a private file in the server's data directory."""
        path = self._directory / "data" / name
        path.write_bytes(content)
        path.chmod(0o600)
        os.chown(path, self._directory.stat().st_uid, -1)

    @property
    def pid(self) -> int:
        return int((self._directory / "data/postmaster.pid").read_text().split()[0])

    def connect(self) -> psycopg.Connection:
        """Connect as the superuser."""
        host = str(self._directory)
        return psycopg.connect(
            host=host, port=self.port, user="admin", dbname="postgres", autocommit=True
        )

    def execute(self, sql: str) -> None:
        """Run SQL as the superuser."""
        with self.connect() as connection:
            connection.execute(sql)

    def run_client(self, program: str, url: str, *args: object) -> subprocess.CompletedProcess[str]:
        """Run a client program, such as pg_dump, without checking its exit code."""
        return subprocess.run(
            [self._binaries / program, "-d", url, *map(str, args)], capture_output=True, text=True
        )

    def create_database(self) -> str:
        """Create a database that the broker's role owns, and return its URL."""
        name = f"test_{next(self._schemas)}"
        self.execute(f"CREATE DATABASE {name} OWNER broker")
        return f"postgresql://broker:{PASSWORD}@{self.host}:{self.port}/{name}"

    @contextmanager
    def schema(self) -> Iterator[str]:
        """Create an empty schema, and yield a URL that selects it."""
        name = self._create_schema()
        yield self._url(name)
        self.execute(f"SET lock_timeout = '10s'; DROP SCHEMA {name} CASCADE")

    @contextmanager
    def recycled_schema(self) -> Iterator[str]:
        """Yield the URL of a schema that has no data. Emptying its tables is much faster than
        recreating them.
        """
        name = self._recycled.pop() if self._recycled else self._create_schema()
        yield self._url(name)
        self.execute(f"SET search_path = {name}; {_DELETE_ALL_DATA}")
        self._recycled.append(name)

    def _create_schema(self) -> str:
        name = f"test_{next(self._schemas)}"
        self.execute(f"CREATE SCHEMA {name} AUTHORIZATION broker")
        return name

    def _url(self, schema: str) -> str:
        return f"postgresql://broker:{PASSWORD}@{self.host}:{self.port}/postgres?options=-csearch_path%3D{schema}"

    def _run(self, program: str, *args: str) -> None:
        subprocess.run(
            [*self._launcher, self._binaries / program, "-D", "data", *args],
            check=True,
            stdout=subprocess.DEVNULL,
            cwd=self._directory,
        )

    def _remove(self) -> None:
        if (self._directory / "data/postmaster.pid").exists():
            self.crash()
        shutil.rmtree(self._directory)


@functools.cache
def server() -> Server:
    return Server()


if __name__ == "__main__":
    print(f"Using PostgreSQL from {find_binaries()}")
