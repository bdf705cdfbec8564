"""An application with generated entries, task options and `apply_async` methods. It records what
happens to each call.

SHOP_GENERATED holds the arguments of `generate`, the app's version and the directory for the
records.
"""

import json
import os
import random
import time
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from celery import VERSION, Task, signals

from tests.e2e.celery.tasks import app

SHORT_S = 2
"""The longest relative time that passes during an outage."""
LONG_S = 3_600
FAR = datetime(2099, 1, 1, tzinfo=UTC)
QUEUES = ("celery", "mail")
SETUP = json.loads(os.environ.get("SHOP_GENERATED", "{}"))
DIRECTORY = Path(SETUP.get("directory", "."))


class Labelled(Task):
    def apply_async(self, args=None, kwargs=None, **options):
        headers = {**options.pop("headers", {}), "label": repr(options.get("expires"))}
        return super().apply_async(args, kwargs, headers=headers, **options)


class Perishable(Task):
    def apply_async(self, args=None, kwargs=None, **options):
        return super().apply_async(args, kwargs, **{"expires": SHORT_S} | options)


class Postponed(Task):
    def apply_async(self, args=None, kwargs=None, **options):
        return super().apply_async(args, kwargs, **options | {"countdown": 1})


class Rerouted(Task):
    def apply_async(self, args=None, kwargs=None, **options):
        return super().apply_async(args, kwargs, **options | {"queue": "mail", "priority": 3})


class Once(Task):
    """Refuses a call until the previous one has run, as celery-once does."""

    def apply_async(self, args=None, kwargs=None, **options):
        try:
            (DIRECTORY / f"{self.name}.lock").touch(exist_ok=False)
        except FileExistsError:
            return None
        return super().apply_async(args, kwargs, **options)

    def after_return(self, *_):
        (DIRECTORY / f"{self.name}.lock").unlink(missing_ok=True)


class Stamped(Task):
    """Reads the clock itself."""

    def apply_async(self, args=None, kwargs=None, **options):
        headers = {**options.pop("headers", {}), "stamp": time.time()}
        return super().apply_async(args, kwargs, headers=headers, **options)


BASES = (Task, Labelled, Perishable, Postponed, Rerouted, Once, Stamped)


@dataclass
class Entry:
    name: str
    base: type
    task_options: dict
    options: dict
    args: list
    kwargs: dict
    interval_s: int


def generate(seed, count, version):
    """Return one version of the entries. Version 2 changes some of them, and replaces one in
    ten.
    """
    rng, entries = random.Random(seed), []

    def pick(**choices):
        return {name: rng.choice(values) for name, values in choices.items() if rng.random() < 0.4}

    for number in range(count):
        task_options = pick(queue=QUEUES, priority=[0, 6], time_limit=[600], serializer=["binary"])
        # The first entries cover each class with and without an expiry time.
        if expires := (None, SHORT_S, LONG_S)[number // len(BASES) % 3]:
            task_options["expires"] = expires
        options = pick(
            queue=QUEUES, priority=[3, 9], headers=[{"tenant": "north"}], countdown=[1, 0.5]
        )
        if number >= 2 * len(BASES):
            options |= pick(expires=[SHORT_S, float(LONG_S), FAR, None])
        interval_s = rng.randint(1, 2) if count < 50 else rng.randint(3, 8)
        args, kwargs = (
            rng.choice([[], [number], ["$(run.time)", [1.5, None]]]),
            pick(shop=["oslo", {"id": 7}]),
        )
        entry = Entry(
            f"entry-{number}",
            BASES[number % len(BASES)],
            task_options,
            options,
            args,
            kwargs,
            interval_s,
        )
        if version == 2:
            entry.name += "-new" * (number % 10 == 9)
            entry.interval_s *= 2 if number % 3 == 0 else 1
            entry.kwargs |= {"version": 2} if number % 2 else {}
            entry.options |= {"queue": "mail"} if number % 5 == 0 else {}
        entries.append(entry)
    return entries


def record(event, **fields):
    with (DIRECTORY / "events").open("a") as file:
        file.write(json.dumps({"event": event, "at": time.time(), **fields}) + "\n")


def observe_beat(sender, **_):
    """Record each tick, and let the test pause beat between two ticks."""
    apply_entry = sender.scheduler.apply_entry

    def apply(entry, producer=None):
        if (DIRECTORY / "paused").exists():
            record("paused")
        else:
            # In Celery 5.3, beat crashes when it logs a call that has returned None.
            with suppress(AttributeError) if VERSION < (5, 4) else nullcontext():
                apply_entry(entry, producer=producer)
            record("tick", name=entry.name)

    sender.scheduler.apply_entry = apply


def on_published(sender, headers, body, routing_key, properties, **_):
    call = {name: headers.get(name) for name in ("tenant", "label", "timelimit", "ignore_result")}
    call |= {
        "args": body[0],
        "kwargs": body[1],
        "queue": routing_key,
        "priority": properties.get("priority") or 0,
    }
    times = {
        name: headers[name] and datetime.fromisoformat(headers[name]).timestamp()
        for name in ("eta", "expires")
    }
    record(
        "published", name=sender, id=headers["id"], call=call, stamp=headers.get("stamp"), **times
    )


def on_received(request, **_):
    record(
        "received",
        name=request.name,
        route=[request.delivery_info["routing_key"], request.content_type],
    )


def on_finished(sender, task_id=None, request=None, **_):
    record("ran" if task_id else "expired", name=sender.name, id=task_id or request.id)


def on_ready(**_):
    record("ready", pid=os.getpid())


def run(*_args, **_kwargs):
    pass


if SETUP:
    app.conf.update(task_ignore_result=True, result_expires=None, timezone="Asia/Kolkata")
    # As in any rollout, both versions have the tasks of the entries that only one of them
    # schedules.
    for version in (SETUP["version"], 3 - SETUP["version"]):
        for entry in generate(SETUP["seed"], SETUP["count"], version):
            app.task(run, name=entry.name, base=entry.base, shared=False, **entry.task_options)
    for number, entry in enumerate(generate(SETUP["seed"], SETUP["count"], SETUP["version"])):
        interval = timedelta(seconds=entry.interval_s) if number % 2 else entry.interval_s
        call = {
            "task": entry.name,
            "args": entry.args,
            "kwargs": entry.kwargs,
            "options": entry.options,
        }
        app.conf.beat_schedule[entry.name] = {"schedule": interval, **call}
    signals.beat_init.connect(observe_beat)
    signals.before_task_publish.connect(on_published)
    signals.task_received.connect(on_received)
    signals.task_postrun.connect(on_finished)
    signals.task_revoked.connect(on_finished)
    signals.worker_ready.connect(on_ready)
    if SETUP["is_quick"]:
        from anvilmq.contrib.celery import _restoring, _schedules

        _restoring._CHECK_S, _schedules._OFFERS = 1, 3
