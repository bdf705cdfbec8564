"""The image and the example worker work with `docker run` or `podman run`."""

import json
import secrets
from contextlib import contextmanager

import pytest

from tools.cluster import images
from tools.cluster.commands import CommandError

NO_AUTH = ("--env=ANVILMQ_AUTH=none", "--env=ANVILMQ_ALLOW_OPEN=1")


@contextmanager
def container(engine, *args):
    name = f"anvilmq-test-{secrets.token_hex(4)}"
    try:
        engine("run", "--detach", f"--name={name}", *args)
        yield name
        engine("stop", "--time=60", name)
        assert engine("inspect", "--format={{.State.ExitCode}}", name).strip() == "0"
    finally:
        engine("rm", "--force", name)


@contextmanager
def broker(engine, *flags):
    with container(engine, "--network=none", *NO_AUTH, *flags, images.IMAGE) as name:
        # The CLI retries until the broker is ready.
        engine("exec", name, "anvilmq", "queue", "list", "--timeout=2m")
        yield name


def run_python(engine, program):
    return engine(
        "run", "--rm", "--network=none", "--entrypoint=python", images.IMAGE, "-c", program
    ).strip()


@pytest.fixture
def volume(engine):
    name = engine("volume", "create").strip()
    yield name
    engine("volume", "rm", name)


def driver(engine, name):
    program = (
        "import grpc; from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse as Info;"
        "call = grpc.insecure_channel('127.0.0.1:50051').unary_unary('/anvilmq.v1.SystemService/GetServerInfo');"
        "print(Info.FromString(call(b'')).store_driver)"
    )
    return engine("exec", name, "python", "-c", program).strip()


def test_jobs_outlive_the_container_in_a_new_named_volume_and_open_without_the_library(
    engine, volume
):
    with broker(engine, f"--volume={volume}:/data") as name:
        job = engine("exec", name, "anvilmq", "add", "mail", "send").strip()
        backup = engine("exec", name, "anvilmq", "admin", "backup", "--quiet").strip()
    with broker(engine, f"--volume={volume}:/data", "--env=ANVILMQ_LIBSQL_LIBRARY=") as name:
        assert driver(engine, name) in ("libsql", "sqlite3")
        assert "is intact (jobs: 1)" in engine(
            "exec", name, "anvilmq", "admin", "verify", backup, "--quiet"
        )
        assert (
            json.loads(engine("exec", name, "anvilmq", "job", "get", job, "--output=json"))["name"]
            == "send"
        )


def test_only_the_engine_loads_the_libsql_library(engine):
    with broker(engine) as name:
        assert driver(engine, name) == "sqlite3+libsql"
        script = 'for map in $(grep -l libsql/libsqlite3 /proc/[0-9]*/maps); do cat "${map%maps}cmdline"; echo; done'
        (process,) = engine("exec", name, "sh", "-c", script).splitlines()
        assert "anvilmq_broker.app.engine" in process
    assert (
        run_python(
            engine, "from anvilmq_broker.store.db.sqlite.stdlib import *; print(is_libsql())"
        )
        == "False"
    )


def test_libsql_library_comes_with_its_licence(engine):
    path = "pathlib.Path(os.environ['ANVILMQ_LIBSQL_LIBRARY']).with_name('LICENSE')"
    holder, terms = run_python(engine, f"import os, pathlib; print({path}.read_text())").split(
        "\n\n", 1
    )
    assert holder.startswith("Copyright")
    assert holder.endswith("the libSQL authors")
    assert terms.startswith("Permission is hereby granted")
    assert terms.endswith("DEALINGS IN THE SOFTWARE.")


def test_standard_library_is_imported_from_bytecode(engine):
    program = (
        "from importlib.machinery import SourceFileLoader as Loader; compiled = []; original = Loader.source_to_code;"
        "Loader.source_to_code = lambda self, data, path: compiled.append(path) or original(self, data, path);"
        "import asyncio, email.parser, json, sqlite3, unittest.mock, zoneinfo; print(compiled)"
    )
    assert run_python(engine, program) == "[]"


def test_broker_runs_as_an_arbitrary_user_without_a_volume(engine):
    with broker(engine, "--user=43210") as name:
        assert engine("exec", name, "stat", "--format=%u", "/data/db").strip() == "43210"


def test_unwritable_host_directory_is_reported_with_the_user_id(engine, tmp_path):
    tmp_path.chmod(0o555)
    with pytest.raises(CommandError, match="/data is not writable by user 65532"):
        engine(
            "run", "--rm", "--network=none", f"--volume={tmp_path}:/data", *NO_AUTH, images.IMAGE
        )


def test_image_has_its_optional_packages(engine):
    program = "import anvilmq_dashboard, boto3, cryptography.x509, kopf, psycopg, uvicorn; print(psycopg.pq.__impl__)"
    assert run_python(engine, program) == "binary"


def test_example_worker_completes_a_job_with_its_own_dependency(engine):
    example = f"{images.REPOSITORY}-example:{images.TAG}"
    engine.build("--tag", example, "examples/worker", base=images.IMAGE)
    with broker(engine) as name, container(engine, f"--network=container:{name}", example):
        data = json.dumps({"format": "pdf", "tenants": ["acme", "globex"]})
        command = (
            "anvilmq",
            "add",
            "reports",
            "nightly-report",
            "--data",
            data,
            "--wait",
            "--timeout=2m",
        )
        assert json.loads(engine("exec", name, *command)) == "PDF report for acme, globex"


def test_operators_python_decodes_the_deepest_object_that_kubernetes_stores(engine):
    program = (
        "import json; from anvilmq_operator.app import deep_json; deep_json.install();"
        "print(len(json.loads('[' * 10_002 + ']' * 10_002)))"
    )
    assert run_python(engine, program) == "1"
