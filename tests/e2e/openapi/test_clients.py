"""curl, wget and Java's HttpClient start a run with their body, and get status 503 when the server
stops.

`make thorough PART=http-api` runs this with and without the packages of uvicorn[standard].
"""

import asyncio
import json
import re
import subprocess

import pytest

from anvilmq_dashboard import server
from anvilmq_dashboard.api import inputs
from tests.support.dashboard_site import running_site
from tests.support.sample_shop import spec
from tests.support.waiting import until

TOKEN = "producer-token"
BODY = '{"env": "staging"}'
JAVA = """
import java.net.URI;
import java.net.http.*;

class Sender {
    public static void main(String[] arguments) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(arguments[0])).header("Authorization", "Bearer " + arguments[1]);
        if (arguments.length > 2) {
            request.header("Content-Type", "application/json").POST(HttpRequest.BodyPublishers.ofString(arguments[2]));
        }
        var response = HttpClient.newHttpClient().send(request.build(), HttpResponse.BodyHandlers.discarding());
        System.out.println("HTTP/1.1 " + response.statusCode());
    }
}
"""


@pytest.fixture(params=["curl", "wget", "java"])
def send(request, tmp_path):
    """Return a function that gets a URL or posts a body to it, and returns the last status."""
    (tmp_path / "Sender.java").write_text(JAVA)

    def command(url, body):
        if request.param == "java":
            return ["java", "Sender.java", url, TOKEN, *([body] if body else [])]
        if request.param == "curl":
            post = ["--json", body] if body else []
            return [
                "curl",
                "--noproxy",
                "*",
                "-si",
                "--http2",
                "--oauth2-bearer",
                TOKEN,
                *post,
                url,
            ]
        wget = ["wget", "--no-proxy", "--tries=1", "-SO-"]
        if not body:
            return [*wget, f"--header=Authorization: Bearer {TOKEN}", url]
        # wget sends the password of a URL only after a challenge.
        with_password = url.replace("://", f"://sender:{TOKEN}@")
        return [
            *wget,
            "--header=Content-Type: application/json",
            f"--post-data={body}",
            with_password,
        ]

    async def send(url, body=""):
        done = await asyncio.to_thread(
            subprocess.run, command(url, body), cwd=tmp_path, capture_output=True, text=True
        )
        statuses = re.findall(r"HTTP/1.1 (\d+)", done.stdout + done.stderr)
        assert statuses, done
        return int(statuses[-1])

    return send


async def test_run_gets_the_body(send):
    async with running_site() as site:
        steps = [{"name": "apply", "job": spec("ops", data=b'"$(params.env)"')}]
        parameters = [{"name": "env", "default_json": '"production"'}]
        await site.store_template("deploy", {"graph": {"steps": steps}}, parameters=parameters)
        assert await send(f"{site.url}api/v1/templates/deploy/runs", BODY) == 202
        assert [json.loads(job.data) for job in await site.claim("ops", 2)] == ["staging"]


async def test_wait_ends_with_503_when_the_server_stops(send, monkeypatch):
    queries = []
    parse = inputs.query
    monkeypatch.setattr(
        inputs, "query", lambda text, known: queries.append(text) or parse(text, known)
    )
    async with running_site() as site:
        await site.store_template(
            "idle", {"graph": {"steps": [{"name": "idle", "job": spec("ops")}]}}
        )
        flow_id = await site.run_template("idle")
        async with server.serve(server.listen(port=0), site.settings, api=True) as link:
            waiting = asyncio.create_task(
                send(f"{link.partition('login')[0]}api/v1/jobs/{flow_id}?wait=60s")
            )
            await until(lambda: queries)
        assert await waiting == 503
