"""An ordinary Celery application. It does not import AnvilMQ, and reads its settings from the
environment.
"""

import fcntl
import json
import multiprocessing
import os
import re
import signal
import sys
import time
from pathlib import Path

from celery import Celery, Task, group, shared_task, signals
from celery.canvas import StampingVisitor
from celery.exceptions import Ignore, Reject, SoftTimeLimitExceeded
from kombu import Exchange, Queue, serialization
from kombu.exceptions import OperationalError
from kombu.utils import json as typed_json

serialization.register(
    "binary",
    lambda value: typed_json.dumps(value).encode("utf-16"),
    lambda data: typed_json.loads(data.decode("utf-16")),
    "application/x-shop",
    "binary",
)


def create_app(settings):
    app = Celery("shop")
    app.conf.update(
        accept_content=["json", "binary"],
        result_chord_retry_interval=0.1,
        task_queues=[
            Queue("celery"),
            Queue("mail", Exchange("mail"), "mail"),
            Queue("media", Exchange("media", "topic"), "media.#"),
        ],
        task_routes={"routed": {"queue": "mail"}},
        worker_lost_wait=1,
    )
    app.conf.update(settings)
    return app


app = create_app(json.loads(os.environ.get("SHOP_SETTINGS", "{}")))


def note(journal, value):
    """Append a value to a file, and return the number of values in it."""
    with Path(journal).open("a") as file:
        file.write(json.dumps(value) + "\n")
    return len(notes(journal))


def notes(journal):
    return (
        [json.loads(line) for line in Path(journal).read_text().splitlines()]
        if Path(journal).exists()
        else []
    )


@shared_task(name="add")
def add(x, y):
    return x + y


@shared_task(name="total")
def total(numbers):
    return sum(numbers)


@shared_task(name="show")
def show(*args, **kwargs):
    return ascii((args, kwargs))


@shared_task(name="record")
def record(journal, value=None, seconds=0):
    note(journal, {"value": value, "at": time.time(), "pid": os.getpid()})
    time.sleep(seconds)
    return value


@shared_task(name="limited", rate_limit="2/s")
def limited(journal):
    note(journal, time.time())


@shared_task(name="hold")
def hold(journal):
    """Run until the test adds a second value."""
    note(journal, "started")
    while len(notes(journal)) < 2:
        time.sleep(0.02)
    return "finished"


@shared_task(name="hold_late", acks_late=True)
def hold_late(journal):
    return hold(journal)


@shared_task(name="describe", bind=True)
def describe(self):
    request = self.request
    fields = ("id", "root_id", "parent_id", "retries", "hostname", "is_eager", "called_directly")
    details = {
        "key": request.delivery_info["routing_key"],
        "tenant": request.get("tenant"),
        "ready": is_initialized,
    }
    return {name: request.get(name) for name in fields} | details


@shared_task(name="routed", bind=True)
def routed(self):
    return self.request.delivery_info["routing_key"]


@shared_task(name="fail")
def fail(*_):
    raise ValueError("out of stock")


@shared_task(name="errback")
def errback(request, error, _traceback, journal):
    note(journal, type(error).__name__)


@shared_task(name="flaky", bind=True, max_retries=2)
def flaky(self, journal, failures, countdown=0.1, queue=None):
    note(journal, time.time())
    if self.request.retries < failures:
        raise self.retry(
            exc=ConnectionError("refused"),
            countdown=countdown,
            **({"queue": queue} if queue else {}),
        )
    return self.request.retries


@shared_task(name="countdown", bind=True, max_retries=None)
def count_down(self, number):
    if number:
        raise self.retry(args=[number - 1], countdown=0)
    return self.request.retries


@shared_task(name="automatic", autoretry_for=[ConnectionError], default_retry_delay=0.05)
def automatic(journal):
    if note(journal, "try") < 3:
        raise ConnectionError
    return "sent"


@shared_task(name="hold_and_retry", bind=True)
def hold_and_retry(self, journal):
    hold(journal)
    raise self.retry(countdown=0.1)


@shared_task(name="follow")
def follow(journal):
    note(journal, "followed")


@shared_task(name="hold_and_retry_once", bind=True)
def hold_and_retry_once(self, journal):
    if self.request.retries:
        return follow(journal)
    hold(journal)
    raise self.retry(countdown=0.1)


@shared_task(name="hold_and_replace", bind=True)
def hold_and_replace(self, journal):
    hold(journal)
    return self.replace(follow.si(journal) | follow.si(journal))


@shared_task(name="hold_and_delay")
def hold_and_delay(journal):
    hold(journal)
    follow.delay(journal)


@shared_task(name="hold_and_try_to_delay")
def hold_and_try_to_delay(journal):
    try:
        hold_and_delay(journal)
    except OperationalError:
        return "not sent"
    return "sent"


@shared_task(
    name="hold_and_delay_with_retries",
    autoretry_for=(OperationalError,),
    default_retry_delay=0.1,
    time_limit=45,
)
def hold_and_delay_with_retries(journal):
    hold_and_delay(journal)


@shared_task(name="hold_and_crash")
def hold_and_crash(journal):
    hold(journal)
    os.kill(os.getpid(), signal.SIGKILL)


@shared_task(name="delay_and_hang")
def delay_and_hang(journal):
    hold_and_delay(journal)
    time.sleep(600)


@shared_task(name="tidy", soft_time_limit=0.5)
def tidy():
    try:
        time.sleep(60)
    except SoftTimeLimitExceeded:
        return "cleaned up"


@shared_task(name="stuck")
def stuck(journal):
    note(journal, "started")
    re.match(r"(a+)+$", "a" * 100 + "b")  # This holds the GIL.


@shared_task(name="crash")
def crash(journal, how="kill"):
    note(journal, "started")
    sys.exit(3) if how == "exit" else os.kill(os.getpid(), signal.SIGKILL)


@shared_task(name="crash_once", acks_late=True, reject_on_worker_lost=True)
def crash_once(journal):
    if note(journal, "started") == 1:
        os.kill(os.getpid(), signal.SIGKILL)
    return "survived"


@shared_task(name="lost_once", retry_on_worker_lost=True, default_retry_delay=0)
def lost_once(journal, how):
    if note(journal, "started") == 1:
        os.kill(os.getpid(), signal.SIGKILL) if how == "process" else time.sleep(600)
    return "survived"


@shared_task(name="crash_always", acks_late=True, reject_on_worker_lost=True)
def crash_always():
    os.kill(os.getpid(), signal.SIGKILL)


@shared_task(name="fork")
def fork():
    if not (pid := os.fork()):
        time.sleep(600)
        os._exit(0)
    return pid


@shared_task(name="parallel")
def parallel(numbers):
    with multiprocessing.Pool(1) as pool:
        return pool.map(abs, numbers)


@shared_task(name="late", acks_late=True)
def late(journal, value=None, seconds=0):
    return record(journal, value, seconds)


@shared_task(name="reject_once", acks_late=True)
def reject_once(journal):
    if note(journal, "started") == 1:
        raise Reject("busy", requeue=True)
    return "accepted"


@shared_task(name="reject", acks_late=True)
def reject():
    raise Reject("invalid", requeue=False)


@shared_task(name="ignored", bind=True)
def ignored(self):
    self.update_state(state="ARCHIVED", meta={"done": 3})
    raise Ignore


@shared_task(name="silent", ignore_result=True)
def silent(journal):
    note(journal, "ran")
    return object()


@shared_task(name="replaced", bind=True)
def replaced(self, number):
    return self.replace(replaced.s(number - 1) if number else group(add.s(1, 2), add.s(3, 4)))


class Batch(StampingVisitor):
    def __init__(self, name):
        self.name = name

    def on_signature(self, sig, **headers):
        return {"batch": self.name}


class Audited(Task):
    def before_start(self, task_id, args, kwargs):
        note(args[0], "before_start")

    def on_success(self, retval, task_id, args, kwargs):
        note(args[0], "on_success")

    def on_retry(self, exc, task_id, args, kwargs, einfo):
        note(args[0], "on_retry")

    def on_failure(self, exc, task_id, args, kwargs, einfo):
        note(args[0], f"on_failure {exc}")

    def after_return(self, status, retval, task_id, args, kwargs, einfo):
        note(args[0], f"after_return {status}")


@shared_task(name="audited", base=Audited, bind=True)
def audited(self, journal, succeeds):
    if not self.request.retries:
        raise self.retry(countdown=0.3)
    if not succeeds:
        raise ValueError("declined")


@signals.task_prerun.connect
@signals.task_postrun.connect
@signals.task_failure.connect
def on_task_signal(sender, signal, args, **_):
    if sender.name == "audited":
        note(args[0], signal.name)


retry_locks = []


@signals.task_prerun.connect
def wait_for_earlier_tries(sender, **_):
    """Run one try at a time.

    Celery publishes a retry before it stores the RETRY state. If the next try finishes in between,
    that state replaces its result, and the task never becomes ready.
    """
    if sender.name in ("flaky", "countdown", "automatic", "audited"):
        retry_locks.append(os.open(__file__, os.O_RDONLY))
        fcntl.flock(retry_locks[-1], fcntl.LOCK_EX)


@signals.task_postrun.connect
def admit_the_next_try(**_):
    while retry_locks:
        os.close(retry_locks.pop())


@signals.task_revoked.connect
def on_revoked(request, terminated, expired, **_):
    if request.task in ("record", "hold", "hold_and_retry"):
        note(f"{request.args[0]}.revoked", {"terminated": terminated, "expired": expired})


is_initialized = False


@signals.worker_process_init.connect
def on_process_init(**_):
    global is_initialized
    is_initialized = True
