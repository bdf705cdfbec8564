"""Operator settings, kopf configuration and health probes."""

import asyncio
import re
import urllib.error
import urllib.request
from pathlib import Path

import kopf
import msgspec
import pytest

from anvilmq_common.settings import SettingsInvalid
from anvilmq_operator import settings
from anvilmq_operator.app import runtime
from anvilmq_operator.app.probes import LAG_FOR_MS, Lag, Probes
from anvilmq_operator.app.program import Program
from anvilmq_operator.settings import Access
from anvilmq_operator.telemetry import Telemetry
from tests.support.waiting import TIMEOUT_S
from tests.unit.operator_.harness import OperatorClock, running
from tests.unit.operator_.reading_settings import INPOD, NEEDED, read

INJECTED = re.compile(r"^ANVILMQ_([A-Z0-9_]+_)?(PORT(_.*)?|SERVICE_(HOST|PORT)(_.*)?)$")


def test_flags_override_environment_variables() -> None:
    assert read(ANVILMQ_OPERATOR_LOG_LEVEL="debug").log_level == "debug"
    assert read("--log-level", "error", ANVILMQ_OPERATOR_LOG_LEVEL="debug").log_level == "error"


def test_namespaces_accept_repeated_flags_or_a_list() -> None:
    assert read("--watch-namespace", "a", "--watch-namespace", "b").watch_namespaces == ("a", "b")
    assert read(ANVILMQ_OPERATOR_WATCH_NAMESPACES="a, b").watch_namespaces == ("a", "b")
    assert read().is_clusterwide


def test_api_access_defaults_to_the_in_cluster_configuration() -> None:
    directory = Path("/var/run/secrets/kubernetes.io/serviceaccount")
    assert read().access == Access(
        "https://10.0.0.1:443", directory / "token", directory / "ca.crt"
    )
    assert read(KUBERNETES_SERVICE_HOST="fd00::1").access.server == "https://[fd00::1]:443"


@pytest.mark.parametrize(
    ("flags", "environ", "word"),
    [
        (["--broker-image", "x"], INPOD, "ANVILMQ_OPERATOR_MANAGER"),
        (["--manager", "release", "--broker-image", "x"], INPOD, "NAMESPACE/RELEASE"),
        (["--manager", "a/b"], INPOD, "ANVILMQ_OPERATOR_BROKER_IMAGE"),
        ([*NEEDED, "--http-address", "8080"], INPOD, "--http-address"),
        ([*NEEDED, "--broker-defaults", "/no/such/file"], INPOD, "--broker-defaults"),
        (NEEDED, {}, "KUBERNETES_SERVICE_HOST"),
    ],
)
def test_invalid_setting_is_named_in_the_error(
    flags: list[str], environ: dict[str, str], word: str
) -> None:
    with pytest.raises(SettingsInvalid, match=word):
        settings.read(flags, environ)


def test_broker_defaults_are_loaded_from_a_file_and_validated(tmp_path: Path) -> None:
    file = tmp_path / "defaults.yaml"
    file.write_text("storage: {size: 20Gi}\npodTemplate: {nodeSelector: {disk: ssd}}\n")
    result = read("--broker-defaults", str(file)).broker_defaults
    assert (result.storage.size, result.pod_template.node_selector) == ("20Gi", {"disk": "ssd"})
    for text in ("storag: {}", "storage: {size: big}", "image: 7", "[1]"):
        file.write_text(text)
        with pytest.raises(SettingsInvalid, match="broker defaults"):
            read("--broker-defaults", str(file))


def test_no_setting_has_a_name_that_kubernetes_injects() -> None:
    assert [item.variable for item in settings.TABLE if INJECTED.match(item.variable)] == []


def test_help_names_every_variable() -> None:
    text = re.sub(r"\s+", "", settings.parser().format_help())
    assert all(item.variable in text for item in settings.TABLE)


# -------------------------------------------------------------------------------------------- kopf


def test_kopf_settings_have_the_required_values() -> None:
    actual = runtime.kopf_settings(read())
    assert actual.queueing.worker_limit is None
    assert actual.queueing.idle_timeout < 1
    assert actual.scanning.disabled
    assert actual.peering.standalone
    assert actual.persistence.finalizer == "anvilmq.io/finalizer"
    assert (actual.watching.server_timeout, actual.watching.client_timeout) == (300, 310)
    assert (actual.watching.inactivity_timeout, actual.watching.chunk_size) == (70, 500)
    assert actual.process.ultimate_exiting_timeout is None
    assert (
        len(list(actual.networking.error_backoffs))
        == len(list(actual.networking.error_backoffs))
        > 3
    )


async def test_login_waits_for_a_rejected_token_to_be_renewed(tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text("one")
    login = runtime._Login(Access("http://127.0.0.1:1", file, tmp_path / "ca.crt"))
    session = await login._login()
    await session.aiohttp_session.close()
    with pytest.raises(kopf.TemporaryError):
        await login._login()
    file.write_text("two")
    session = await login._login()
    await session.aiohttp_session.close()


# ------------------------------------------------------------------------------------------- probes


def status_of(port: int, path: str) -> int:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with without_proxy.open(f"http://127.0.0.1:{port}{path}", timeout=TIMEOUT_S) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        with error:
            return error.code


async def test_probes_return_503_while_their_check_fails() -> None:
    why = {"ready": "not yet", "healthy": ""}
    probes = Probes(
        ("127.0.0.1", 0), Telemetry(), OperatorClock(), lambda: why["ready"], lambda: why["healthy"]
    )
    port = await probes.start()
    try:
        assert await asyncio.to_thread(status_of, port, "/readyz") == 503
        assert await asyncio.to_thread(status_of, port, "/healthz") == 200
        why |= {"ready": "", "healthy": "a watch is dead"}
        assert await asyncio.to_thread(status_of, port, "/readyz") == 200
        assert await asyncio.to_thread(status_of, port, "/healthz") == 503
        assert await asyncio.to_thread(status_of, port, "/metrics") == 200
    finally:
        probes.stop()
    probes.stop()


@pytest.mark.parametrize("host", ["", "::"])
async def test_wildcard_listener_accepts_ipv4(host: str) -> None:
    probes = Probes((host, 0), Telemetry(), OperatorClock(), str, str)
    port = await probes.start()
    try:
        assert await asyncio.to_thread(status_of, port, "/readyz") == 200
        assert await asyncio.to_thread(status_of, port, "/healthz") == 200
    finally:
        probes.stop()


def test_sustained_event_loop_lag_is_unhealthy() -> None:
    clock = OperatorClock()
    lag = Lag(Telemetry(), clock)
    lag.measured(6_000)
    assert lag.why_unhealthy() == ""
    clock.advance(LAG_FOR_MS)
    lag.measured(6_000)
    assert lag.why_unhealthy()
    lag.measured(10)
    assert lag.why_unhealthy() == ""


def test_no_metric_has_a_name_or_a_namespace_in_its_labels() -> None:
    telemetry = Telemetry()
    telemetry.reconcile_seconds.labels("Broker")
    labels = {
        label
        for metric in telemetry.registry.collect()
        for sample in metric.samples
        for label in sample.labels
    }
    assert not labels & {"name", "namespace", "uid"}


async def test_crashed_background_task_stops_the_operator(tmp_path: Path) -> None:
    access = Access("http://127.0.0.1:1", tmp_path / "token", tmp_path / "ca.crt")
    program = Program(msgspec.structs.replace(read(), access=access))

    async def crashes() -> None:
        raise RuntimeError("a bug")

    await asyncio.gather(program._background("this", crashes()), return_exceptions=True)
    assert program._stop.is_set()
    assert program._why_unhealthy() == "this has crashed"
    await program._shutdown([])


async def test_requests_carry_the_current_service_account_token(tmp_path):
    async with running(tmp_path, over_http=True) as harness:
        await harness.ctx.kube.find("Namespace", "", "shop")
        harness.ctx.settings.access.token_file.write_text("renewed-token\n")
        await harness.ctx.kube.create(
            "Broker", {"metadata": {"name": "default", "namespace": "shop"}}
        )
        assert harness.api.authorizations == ["Bearer operator-token", "Bearer renewed-token"]
