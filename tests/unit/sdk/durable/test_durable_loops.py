"""Loops whose items change their order or disappear between the runs of a durable handler."""

import asyncio
import copy
import dataclasses
import datetime as dt
import functools
import itertools
import pathlib
import pickle
import uuid
from typing import ClassVar
from unittest import mock

import msgspec
import pydantic
import pytest

from anvilmq import Anvil, Fail, Job, errors, fixed
from anvilmq.admin import Admin
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest
from tests.support.rules import rule
from tests.unit.sdk.durable.deployment import Deployment, saving_as_previous_release


@pytest.fixture
def shop():
    return Deployment()


@dataclasses.dataclass
class Reader:
    address: str


class Customer(pydantic.BaseModel):
    address: str


ITEMS = {
    "text": str,
    "long text": lambda key: "x" * 100_000 + key,
    "path": pathlib.Path,
    "dict": lambda key: {"reader": [key]},
    "dataclass": Reader,
    "model": lambda key: Customer(address=key),
}


def numbered_loop(shop, orders, to_item=str, *, has_results=True):
    """Return a handler that mails two readers, waits, and mails the rest."""

    def mail(key, _item):
        shop.effects.append(key)
        return f"receipt of {key}" if has_results else None

    async def announce(job: Job) -> None:
        for index, key in enumerate(orders[shop.version - 1]):
            if index == 2:
                await job.wait_for_signal("go")
            await job.step(f"mail-{index}", lambda item, key=key: mail(key, item), to_item(key))

    return announce


@rule("10.13")
@pytest.mark.parametrize("kind", ITEMS)
async def test_job_is_held_if_two_saved_steps_swap_their_arguments(shop, kind):
    async with shop.started(numbered_loop(shop, ["abcd", "bacd"], ITEMS[kind])) as handle:
        reason = await shop.resume(handle, 2)
        assert "'mail-1' has the arguments that an earlier run gave to 'mail-0'" in reason
        assert shop.effects == ["a", "b"]


@pytest.mark.parametrize("order", ["".join(keys) for keys in itertools.permutations("abcd")])
async def test_no_order_of_a_numbered_loop_repeats_or_skips_an_item(shop, order):
    async with shop.started(numbered_loop(shop, ["abcd", order])) as handle:
        await shop.resume(handle, 2)
        assert len(set(shop.effects)) == len(shop.effects)
        assert await handle.state() == ("completed" if order.startswith("ab") else "delayed")


@pytest.mark.parametrize("order", ["".join(keys) for keys in itertools.permutations("abcd")])
async def test_loop_without_results_is_held_only_if_it_would_repeat_or_skip_an_item(shop, order):
    async with shop.started(numbered_loop(shop, ["abcd", order], has_results=False)) as handle:
        await shop.resume(handle, 2)
        if order.startswith(("ab", "ba")):
            assert (await handle.state(), sorted(shop.effects)) == ("completed", list("abcd"))
        else:
            assert await handle.state() == "delayed"
            assert len(set(shop.effects)) == len(shop.effects)


@pytest.mark.parametrize("order", ["".join(keys) for keys in itertools.permutations("abc")])
@pytest.mark.parametrize("source", ["step", "call"])
async def test_finished_loop_without_results_may_change_its_order(shop, order, source):
    @shop.app.job(queue="q")
    async def copy_file(path: str) -> None:
        shop.effects.append(path)

    def start(job, name, path):
        if source == "step":
            return job.step(name, shop.effects.append, path)
        return job.call(name, copy_file.spec(path))

    async def publish(job: Job) -> None:
        paths = "abc" if shop.version == 1 else order
        await asyncio.gather(
            *(start(job, f"copy-{index}", path) for index, path in enumerate(paths))
        )
        await job.wait_for_signal("go")
        await shop.step(job, "report")

    async with shop.started(publish) as handle:
        assert await shop.resume(handle, 2) == ""
        assert sorted(shop.effects) == ["a", "b", "c", "report"]


@pytest.mark.parametrize("order", ["bc", "ca"])
async def test_job_is_held_if_a_saved_step_would_hide_a_new_item(shop, order):
    async def announce(job: Job) -> None:
        for index, reader in enumerate("ab" if shop.version == 1 else order):
            await job.step(f"mail-{index}", shop.effects.append, reader)
        await job.wait_for_signal("go")

    async with shop.started(announce) as handle:
        assert "has the arguments" in await shop.resume(handle, 2)


async def test_steps_outside_a_numbered_loop_may_get_each_others_arguments(shop):
    async def roll_over(job: Job) -> None:
        today = dt.date(2030, 1, shop.version)
        yesterday = today - dt.timedelta(days=1)
        await job.step("close-yesterday", shop.effects.append, yesterday.isoformat())
        await job.step("open-today", shop.effects.append, today.isoformat())
        await job.wait_for_signal("go")
        await shop.step(job, "report")

    async with shop.started(roll_over) as handle:
        assert await shop.resume(handle, 2) == ""
        assert shop.effects == ["2029-12-31", "2030-01-01", "report"]


async def test_held_loop_continues_when_its_order_is_restored(shop):
    async with shop.started(numbered_loop(shop, ["abcd", "cdab"])) as handle:
        assert await shop.resume(handle, 2)
        shop.version = 1
        await shop.env.advance("5m")
        assert (await handle.state(), shop.effects) == ("completed", list("abcd"))


async def test_held_loop_can_be_continued_in_its_new_order(shop):
    async with shop.started(numbered_loop(shop, ["abcd", "bacd"])) as handle:
        assert f"`anvilmq job continue {handle.id}`" in await shop.resume(handle, 2)
        await shop.continue_held(handle)
        assert (await handle.state(), shop.effects) == ("completed", list("abcd"))


async def test_job_is_held_if_an_item_takes_the_saved_failure_of_another(shop):
    def mail(reader):
        if reader == "a":
            raise Fail("no such mailbox")
        shop.effects.append(reader)

    async def announce(job: Job) -> None:
        for index, reader in enumerate("ab" if shop.version == 1 else "ba"):
            await asyncio.gather(job.step(f"mail-{index}", mail, reader), return_exceptions=True)
        await job.wait_for_signal("go")

    async with shop.started(announce) as handle:
        assert "has the arguments" in await shop.resume(handle, 2)


async def test_job_is_held_if_two_calls_swap_their_payloads(shop):
    @shop.app.job(queue="pages")
    async def read(page: str) -> str:
        return page

    async def ingest(job: Job) -> None:
        pages = "ab" if shop.version == 1 else "ba"
        await asyncio.gather(
            *(job.call(f"page-{index}", read.spec(page)) for index, page in enumerate(pages))
        )
        await job.wait_for_signal("go")

    async with shop.started(ingest) as handle:
        assert "'page-1' has the arguments" in await shop.resume(handle, 2)


async def test_arguments_may_differ_in_each_run(shop):
    cycle = []
    cycle.append(cycle)

    def poll(*arguments):
        shop.effects.append("poll")

    async def watch(job: Job) -> None:
        for index in range(3):
            # Two runs in a row have the same day, so old steps get the arguments of a newer one.
            await job.step(f"poll-{index}", poll, shop.env.now.date())
            await job.step(f"trace-{index}", poll, uuid.uuid4(), job, cycle, "\ud800")
            await job.step(f"partial-{index}", functools.partial(poll, object()))
            await job.sleep(f"short-{index}", "1s")
            await job.sleep(f"long-{index}", "1d")

    async with shop.started(watch) as handle:
        for _ in range(3):
            await shop.env.advance("1s")
            await shop.env.advance("1d")
        assert (await handle.state(), len(shop.effects)) == ("completed", 9)


async def test_hash_does_not_consume_an_iterator(shop):
    async def total(job: Job) -> int:
        return await job.step("total", sum, iter([1, 2, 3]))

    async with shop.started(total) as handle:
        assert await handle.result() == 6


async def test_closures_are_matched_by_name_alone(shop):
    async def announce(job: Job) -> None:
        for index, reader in enumerate("ab" if shop.version == 1 else "ba"):
            await job.step(f"mail-{index}", lambda: shop.effects.append(reader))  # noqa: B023
        await job.wait_for_signal("go")

    async with shop.started(announce) as handle:
        assert await shop.resume(handle, 2) == ""
        assert await handle.state() == "completed"


async def test_older_checkpoints_are_matched_by_name_alone(shop):
    with saving_as_previous_release():
        async with shop.started(numbered_loop(shop, ["abcd", "bacd"])) as handle:
            await shop.resume(handle, 2)
            assert (await handle.state(), shop.effects) == ("completed", list("abcd"))


async def test_moved_item_is_only_a_warning_without_strict(shop, caplog):
    async with shop.started(numbered_loop(shop, ["abcd", "bacd"]), strict=False) as handle:
        await shop.resume(handle, 2)
        assert await handle.state() == "completed"
        assert "'mail-1' has the arguments" in caplog.text


async def test_app_with_a_codec_saves_no_hash_of_its_secrets(shop):
    class Reversed:
        def encode(self, data, content_type):
            return data[::-1], content_type

        decode = encode

    shop.app = Anvil(codec=Reversed())
    async with shop.started(numbered_loop(shop, ["abcd"])) as handle:
        admin = Admin(shop.app.client.transport())
        job = (await admin.get_job(GetJobRequest(job_id=handle.id))).job
        assert [checkpoint.arguments_hash for checkpoint in job.checkpoints] == [0, 0, 0]


@pytest.mark.parametrize("kind", [set, frozenset])
async def test_set_from_a_step_is_sorted_and_otherwise_an_ordinary_set(shop, kind):
    def readers() -> kind[str]:
        return kind("hgfedcba")

    async def announce(job: Job) -> None:
        shop.effects.append(await job.step("readers", readers))

    async with shop.started(announce):
        (result,) = shop.effects
        assert list(result) == list("abcdefgh")
        assert isinstance(result, kind)
        assert result == kind("abcdefgh")


@dataclasses.dataclass(frozen=True, slots=True)
class Audience:
    readers: set[str]


class Campaign(pydantic.BaseModel):
    audiences: dict[str, list[Audience]]
    note: str = ""


class Mailing(msgspec.Struct, frozen=True):
    readers: tuple[int, frozenset[str]]


async def test_nested_and_derived_sets_are_sorted(shop):
    letters = set("hgfedcba")

    def campaign() -> Campaign:
        return Campaign(audiences={"all": [Audience(letters)]})

    async def announce(job: Job) -> None:
        shop.effects.append(await job.step("campaign", campaign))
        shop.effects.append(await job.wait_for_signal("mailing", Mailing))

    async with shop.started(announce) as handle:
        await handle.signal("mailing", Mailing((1, frozenset(letters))))
        await shop.env.run_until_idle()
        *_, result, mailing = shop.effects
    readers = result.audiences["all"][0].readers
    assert list(readers) == list("abcdefgh")
    assert list(mailing.readers[1]) == list("abcdefgh")
    assert list(readers - {"a"}) == list("bcdefgh")
    assert list({"z"} | readers) == list("abcdefghz")
    assert result == campaign()
    assert result.model_fields_set == {"audiences"}
    assert Campaign.model_validate_json(result.model_dump_json()) == result
    assert pickle.loads(pickle.dumps(readers)) == letters
    assert [readers.pop() for _ in range(3)] == list("abc")


async def test_loop_over_the_result_of_asyncio_wait_is_not_held(shop):
    async def announce(job: Job) -> None:
        lookups = [asyncio.create_task(job.step(f"find-{key}", str, key)) for key in "abcdefgh"]
        done, _ = await asyncio.wait(lookups)
        for lookup in done:
            await shop.step(job, lookup.result())
            await job.sleep(f"after-{lookup.result()}", "1s")

    async with shop.started(announce) as handle:
        await shop.env.advance("9s")
        assert (await handle.state(), sorted(shop.effects)) == ("completed", list("abcdefgh"))


@rule("10.11")
async def test_loop_over_rows_that_are_read_outside_a_step_is_held_until_it_is_continued(shop):
    def send(row):
        if row == "c" and shop.version == 1:
            shop.version = 2
            raise ConnectionError
        shop.effects.append(row)

    async def send_unsent(job: Job) -> None:
        for row in [row for row in "abcde" if row not in shop.effects]:
            await job.step(f"send-{row}", send, row)
            job.progress(row)

    async with shop.started(send_unsent, max_attempts=2, backoff=fixed("1s")) as handle:
        await shop.env.advance("1d")
        reason = await shop.held_reason()
        assert "the code has changed" in reason
        assert "data that it reads outside a step" in reason
        assert f"`anvilmq job continue {handle.id}`" in reason
        await shop.continue_held(handle)
        assert (await handle.state(), shop.effects) == ("completed", list("abcde"))
        assert (await handle.info()).progress == "e"


async def test_continued_job_keeps_its_results_and_its_sleep(shop):
    async def order(job: Job) -> None:
        if "charge" not in shop.effects:
            await shop.step(job, "charge")
        await shop.step(job, "confirm")
        await asyncio.gather(job.wait_for_signal("go"), job.sleep("cooling-off", "1d"))
        await shop.step(job, "ship")

    async with shop.started(order) as handle:
        assert await shop.resume(handle, 1)
        await shop.continue_held(handle)
        assert (await shop.held_reason(), shop.effects) == ("", ["charge", "confirm"])
        with pytest.raises(errors.JobStateConflict, match="only to held jobs"):
            await shop.continue_held(handle)
        await shop.env.advance("1d")
        assert shop.effects == ["charge", "confirm", "ship"]


async def test_renamed_step_does_not_repeat_unless_the_job_is_continued(shop):
    async def order(job: Job) -> None:
        await job.step(f"charge-{shop.version}", shop.effects.append, "charge")
        await job.wait_for_signal("go")

    async with shop.started(order) as handle:
        await shop.resume(handle, 2)
        await shop.env.advance("2d")
        assert shop.effects == ["charge"]
        await shop.continue_held(handle)
        assert shop.effects == ["charge", "charge"]


async def test_too_many_calls_name_the_alternative(shop):
    page = shop.app.ref("pages", "read")

    async def ingest(job: Job) -> None:
        await asyncio.gather(*(job.call(f"page-{key}", page.spec(key)) for key in range(1_000)))

    async with shop.started(ingest) as handle:
        with pytest.raises(errors.JobFailed, match="Call one job for each batch of items"):
            await handle.result()
        assert sum((await shop.app.queue("pages").info()).counts.values()) == 999


async def test_set_from_a_step_is_pickled_as_a_plain_set_and_copied_with_its_order(shop):
    def readers() -> set[str]:
        return set("hgfedcba")

    async def announce(job: Job) -> None:
        shop.effects.append(await job.step("readers", readers))

    async with shop.started(announce):
        (result,) = shop.effects
    assert type(pickle.loads(pickle.dumps(result))) is set
    assert list(copy.copy(result)) == list("abcdefgh")
    assert list(copy.deepcopy(result)) == list("abcdefgh")


@dataclasses.dataclass(frozen=True)
class Reader:
    """Its hash changes with `seed`, as that of a string does between processes."""

    seed: ClassVar[int] = 1
    printed: ClassVar[int] = 0
    name: str

    def __hash__(self):
        return ord(self.name) * Reader.seed

    def __repr__(self):
        Reader.printed += 1
        return self.name


async def test_emptying_a_set_from_a_step_sorts_it_once(shop, monkeypatch):
    def readers() -> set[Reader]:
        return set(map(Reader, "abcdefgh"))

    async def announce(job: Job) -> None:
        unsent = await job.step("readers", readers)
        monkeypatch.setattr(Reader, "printed", 0)
        while unsent:
            shop.effects.append(unsent.pop().name)

    async with shop.started(announce):
        assert (shop.effects, Reader.printed) == (list("abcdefgh"), 8)


@pytest.mark.parametrize("kind", [set, frozenset])
@pytest.mark.parametrize("begins_with_wait", [False, True])
async def test_set_in_the_payload_keeps_the_order_of_the_first_run(
    shop, monkeypatch, kind, begins_with_wait
):
    orders = []

    async def announce(job: Job, audiences: dict[str, kind[Reader]]) -> None:
        orders.append([reader.name for reader in audiences["all"]])
        if begins_with_wait:
            await job.sleep("before", "1s")
        for reader in audiences["all"]:
            await shop.step(job, reader.name)
            await job.sleep(f"after-{reader.name}", "1s")

    async with shop.started(announce, {"all": kind(map(Reader, "abcdefgh"))}) as handle:
        for seed in range(3, 23, 2):
            monkeypatch.setattr(Reader, "seed", seed)
            await shop.env.advance("1s")
        assert await handle.state() == "completed"
    assert orders == [shop.effects] * len(orders)


async def test_plain_job_gets_a_plain_set(shop):
    async def announce(readers: set[str]) -> None:
        shop.effects.append(type(readers))

    async with shop.started(announce, {"a", "b"}):
        assert shop.effects == [set]


async def test_older_job_is_not_held_for_a_result_that_changes(shop):
    def order_id() -> str | uuid.UUID:
        return uuid.UUID(int=1)

    async def ship(job: Job) -> None:
        await job.wait_for_signal("go")
        shop.effects.append(await job.step("order", order_id))

    with saving_as_previous_release():
        async with shop.started(ship) as handle:
            assert await shop.resume(handle, 2) == ""
            assert shop.effects == ["00000000-0000-0000-0000-000000000001"]


async def test_set_from_a_step_keeps_its_order_on_a_broker_that_saves_no_hashes(shop):
    def readers() -> set[Reader]:
        return set(map(Reader, "abcdefgh"))

    async def announce(job: Job) -> None:
        for index, reader in enumerate(await job.step("readers", readers)):
            await job.step(f"mail-{index}", shop.effects.append, reader.name)
            await job.sleep(f"after-{index}", "1s")

    with saving_as_previous_release(), mock.patch.object(Reader, "seed", -1):
        async with shop.started(announce) as handle:
            await shop.env.advance("10s")
            assert (await handle.state(), shop.effects) == ("completed", list("abcdefgh"))


async def test_step_is_saved_although_the_payload_has_since_become_invalid(shop):
    class Offer(pydantic.BaseModel):
        readers: set[str]

        @pydantic.model_validator(mode="after")
        def is_unsent(self) -> Offer:
            if shop.effects:
                raise ValueError("the offer has been sent")
            return self

    async def announce(job: Job, offer: Offer) -> None:
        await shop.step(job, "send")

    async with shop.started(announce, Offer(readers={"a", "b"})) as handle:
        assert (await handle.state(), shop.effects) == ("completed", ["send"])


async def test_paced_loop_is_continued_once_if_it_now_reads_its_rows_in_a_step(shop):
    def unsent() -> list[str]:
        return [row for row in "abcd" if row not in shop.effects]

    async def announce(job: Job) -> None:
        rows = unsent() if shop.version == 1 else await job.step("unsent", unsent)
        for row in rows:
            await shop.step(job, row)
            await job.sleep(f"after-{row}", "1s")

    async with shop.started(announce) as handle:
        await shop.env.advance("5s")
        shop.version = 2
        await shop.continue_held(handle)
        await shop.env.advance("5s")
        assert (await handle.state(), shop.effects) == ("completed", list("abcd"))
