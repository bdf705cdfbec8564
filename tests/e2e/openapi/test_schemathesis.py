"""Schemathesis finds no server error, and no response that departs from the OpenAPI description."""

import asyncio
import json
import os
import subprocess

import pytest

from anvilmq_proto.v1.job_service_pb2 import SignalJobRequest
from tests.support.dashboard_site import running_site
from tests.support.sample_shop import spec

CHECKS = """not_a_server_error status_code_conformance content_type_conformance response_headers_conformance
    response_schema_conformance ignored_auth unsupported_method""".split()


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("names", ["generated", "existing"])
async def test_generated_requests_get_documented_responses(tmp_path, names):
    async with running_site() as site:
        steps = [{"name": "work", "job": spec("work")}, {"name": "known", "signal": {}}]
        await site.store_template("known", {"graph": {"steps": steps}})
        await site.schedule("known", "reports")
        existing = {"path.name": "known", "path.id": await site.run_template("known")}
        overrides = ", ".join(
            f"{json.dumps(key)} = {json.dumps(value)}" for key, value in existing.items()
        )
        (tmp_path / "schemathesis.toml").write_text(
            f"parameters = {{{overrides}}}" if names == "existing" else ""
        )
        # The run has finished, so that no generated wait delays the test.
        await site.work("work")
        await site.admin.signal_job(SignalJobRequest(job_id=existing["path.id"], name="known"))
        command = [
            *(
                os.environ["SCHEMATHESIS"],
                "run",
                f"{site.url}api/v1/openapi.json",
                f"--url={site.url}api/v1",
            ),
            *(
                "--header=Authorization: Bearer producer-token",
                f"--checks={','.join(CHECKS)}",
                "--seed=1",
            ),
            f"--max-examples={os.environ.get('ANVILMQ_TEST_EXAMPLES', '200')}",
            "--request-timeout=70",  # A request can wait for a job for up to 60 seconds.
        ]
        done = await asyncio.to_thread(
            subprocess.run, command, cwd=tmp_path, capture_output=True, text=True
        )
    print(done.stdout[-1_500:])
    assert done.returncode == 0, done.stdout + done.stderr
