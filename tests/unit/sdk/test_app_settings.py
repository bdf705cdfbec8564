"""An app whose connection is set after import, and the messages for common mistakes."""

import pytest

from anvilmq import Anvil, errors, testing


def test_configure_replaces_only_the_given_settings(monkeypatch, tmp_path):
    monkeypatch.setenv("ANVILMQ_URL", "from-environment:1")
    with Anvil(token="first") as app:
        app.configure("from-factory:2")
        assert (app.client.settings.address, app.client.settings.token) == (
            "from-factory:2",
            "first",
        )
        app.configure("anvilmq://from-factory:2")
        with pytest.raises(RuntimeError, match="already connected to from-factory:2"):
            app.configure("other:3")
        app.close_sync()
        app.configure(token_file=tmp_path / "token")
        settings = app.client.settings
        assert (settings.address, settings.token, settings.token_file) == (
            "from-factory:2",
            "",
            tmp_path / "token",
        )


async def test_factory_cannot_take_an_app_out_of_its_test_environment(app):
    async with testing.env(app) as env:
        app.configure("production.invalid:1")
        handle = await app.ref("q", "n").add(1)
        assert [job.job_id for job in await env.jobs()] == [handle.id]


async def test_handle_reads_any_job(app):

    @app.job(queue="q")
    async def declared(tags: set[str]) -> set[str]:
        return tags

    async with testing.env(app):
        assert await app.handle((await declared.add({"a"})).id).result() == {"a"}
        foreign = await app.handle((await app.ref("other", "n").add({"a"})).id).info()
        assert (foreign.queue, foreign.state, foreign.payload) == ("other", "waiting", ["a"])


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"url": "http://broker"}, "^url: the scheme must be"),
        ({"url": "anvilmqs://broker", "ca_file": "missing.pem"}, "^ca_file: file not found"),
        ({}, "^ANVILMQ_URL: the scheme must be"),
    ],
)
def test_invalid_setting_is_named_as_it_was_given(monkeypatch, arguments, message):
    monkeypatch.setenv("ANVILMQ_URL", "redis://cache")
    with pytest.raises(errors.SettingInvalid, match=message):
        _ = Anvil(**arguments).client


@pytest.mark.parametrize(
    ("option", "hint"), [("cron", r"app\.schedule.*Deploy schedules"), ("retries", "max_attempts")]
)
def test_option_of_another_queue_gets_a_hint(option, hint):
    with pytest.raises(TypeError, match=hint):
        Anvil().job(queue="q", **{option: 1})(lambda: None)


async def test_unserializable_result_is_called_a_result(app):

    @app.job(queue="q")
    async def render() -> dict:
        return {"file": object()}

    async with testing.env(app):
        with pytest.raises(
            errors.JobFailed, match="in the handler's result, dict cannot be encoded"
        ):
            await (await render.add()).result()
