"""The backend for Django's tasks framework, and handlers inside a Django TestCase."""

from tests.e2e.docs.snippets import Command, Shell, Snippet

FILES = {
    "settings.py": """
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "anvilmq.contrib.django_outbox", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "TEST": {"NAME": "test-db"}}}
TASKS = {"default": {
    "BACKEND": "anvilmq.contrib.django_tasks.AnvilBackend", "QUEUES": ["default", "urgent"], "OPTIONS": {"app": "shop.app"}
}, "atomic": {
    "BACKEND": "anvilmq.contrib.django_tasks.AnvilBackend", "QUEUES": ["orders"],
    "OPTIONS": {"app": "shop.app", "outbox": True, "attempt_timeout": "10s"},
}}
""",
    "shop/__init__.py": "from anvilmq import Anvil\napp = Anvil()",
    "shop/compat.py": """
import django, importlib
package = "django.tasks" if django.VERSION >= (6, 0) else "django_tasks"
tasks, signals, exceptions = (importlib.import_module(package + name) for name in ("", ".signals", ".exceptions"))
""",
    "shop/tasks.py": """
from django.contrib.auth.models import User
import anvilmq, time
from shop.compat import tasks

order = []

@tasks.task(takes_context=True)
def greet(context, user_id, *, greeting):
    return [f"{greeting}, {User.objects.get(pk=user_id).username}", context.attempt]

@tasks.task
async def divide(number):
    return 1 / number

@tasks.task
def record(name):
    order.append(name)

@tasks.task(backend="atomic", queue_name="orders")
def end(how):
    class Local(Exception): ...
    if how == "hang":
        job = anvilmq.current_job()
        while not job.cancelled:
            time.sleep(0.01)
    elif how != "well":
        raise {"exit": SystemExit, "local": Local, "fail": anvilmq.Fail}[how]("no")
""",
    "shop/emails.py": "from shop.compat import tasks\n@tasks.task\ndef remind():\n    return 'reminded'",
    "outside.py": "raise SystemError('a job name must not import this module')",
    "tests.py": """
import sys
from datetime import timedelta
from unittest import mock
from django.db import transaction
from django.utils.translation import gettext_lazy
import anvilmq
from anvilmq._testing import handler_waits
from django.contrib.auth.models import User
from django.test import TestCase
from anvilmq import testing
from anvilmq.contrib import django, django_outbox
from shop import app
from shop.compat import exceptions, signals, tasks

django.setup(app)
from shop.tasks import divide, end, greet, order, record
relay = django_outbox.add_relay(app)

@app.job(queue="mail")
def welcome(job, user_id):
    return User.objects.get(pk=user_id).username

class Tests(TestCase):
    def setUp(self):
        self.env = self.enterContext(testing.env_sync(app, concurrency=1))

    def test_result_follows_the_task(self):
        user = User.objects.create_user("ada")
        result = greet.using(queue_name="urgent", priority=5, run_after=self.env.now + timedelta(hours=1)).enqueue(
            user.pk, greeting="Hello"
        )
        self.env.advance("59m")
        result.refresh()
        assert (result.status, result.attempts) == ("READY", 0)
        self.env.advance("1m")
        stored = greet.get_result(result.id)
        assert (stored.status, stored.return_value, stored.attempts) == ("SUCCESSFUL", ["Hello, ada", 1], 1)
        assert (stored.task.queue_name, stored.task.priority, stored.kwargs) == ("urgent", 5, {"greeting": "Hello"})

    def test_failure_is_final_and_signalled(self):
        finished = []
        def receive(task_result, **_):
            finished.append(task_result.status)
        signals.task_finished.connect(receive)
        self.addCleanup(signals.task_finished.disconnect, receive)
        results = [divide.enqueue(0), divide.enqueue(2)]
        self.env.run_until_idle()
        for result in results:
            result.refresh()
        assert [result.status for result in results] == finished == ["FAILED", "SUCCESSFUL"]
        assert [error.exception_class for error in results[0].errors] == [ZeroDivisionError]

    def test_task_in_any_module_of_an_installed_app_is_imported_on_demand(self):
        assert "shop.emails" not in sys.modules
        names = ("shop.emails.remind", "shop.emails.gone", "shop.gone.remind", "shop.app", "outside.task")
        handles = [app.ref("default", name).add_sync({"args": [], "kwargs": {}}) for name in names]
        self.env.run_until_idle()
        assert [handle.state_sync() for handle in handles] == ["completed"] + ["delayed"] * 4
        assert tasks.default_task_backend.get_result(handles[0].id).return_value == "reminded"

    def test_outbox_task_follows_the_transaction(self):
        with self.assertRaises(KeyError), transaction.atomic():
            rolled_back = end.enqueue("well")
            raise KeyError
        result = end.enqueue("well")
        assert (end.get_result(result.id).status, end.get_result(result.id).args) == ("READY", ["well"])
        assert (len(app.relays), relay.flush()) == (1, 1)
        self.env.run_until_idle()
        stored = end.get_result(result.id)
        assert (stored.status, stored.enqueued_at) == ("SUCCESSFUL", result.enqueued_at)
        with self.assertRaises(exceptions.TaskResultDoesNotExist):
            end.get_result(rolled_back.id)
        with self.assertRaisesMessage(TypeError, '"outbox": True'):
            django.add_on_commit(end, "well")

    @mock.patch.object(handler_waits, "HANDLER_WAIT_S", 0.5)
    def test_every_ending_has_an_importable_error_and_one_signal(self):
        finished = []
        def receive(task_result, **_):
            assert sys.exception() is not None
            finished.append((task_result.id, task_result.status, task_result.errors[0].exception_class))
        signals.task_finished.connect(receive)
        self.addCleanup(signals.task_finished.disconnect, receive)
        expected = {"exit": SystemExit, "local": Exception, "fail": anvilmq.Fail, "hang": TimeoutError}
        results = {end.enqueue(how).id: error for how, error in expected.items()}
        relay.flush()
        self.env.advance("11s")
        assert finished == [(task_id, "FAILED", error) for task_id, error in results.items()]
        for task_id, error in results.items():
            assert [item.exception_class for item in end.get_result(task_id).errors] == [error]
        cancelled = record.enqueue(1)
        app.ref("default", "any").handle(cancelled.id).cancel_sync()
        stored = record.get_result(cancelled.id)
        assert (stored.errors[0].exception_class, stored.enqueued_at) == (anvilmq.JobCancelled, cancelled.enqueued_at)
        assert stored.enqueued_at == self.env.now

    def test_rejected_row_holds_back_only_its_group(self):
        app.queue("full").update_sync(max_jobs=1)
        export = app.ref("full", "export")
        for number in range(3):
            django_outbox.add(export, number, group_id="a")
            relay.flush()
        django_outbox.add(app.ref("other", "send"), 0)
        assert (relay.flush(), relay._table.measure()[:2]) == (1, (2, 2))
        app.queue("full").update_sync(max_jobs=10)
        self.env.advance("30s")
        assert (relay.flush(), [job.payload for job in export.jobs_sync(oldest_first=True)]) == (2, [0, 1, 2])

    def test_lazy_text_is_accepted_in_a_payload(self):
        handle = app.ref("other", "send").add_sync({"subject": gettext_lazy("Welcome")})
        assert handle.info_sync().payload == {"subject": "Welcome"}

    def test_higher_priority_runs_first(self):
        for priority in (-100, 0, 100):
            record.using(priority=priority).enqueue(priority)
        self.env.run_until_idle()
        assert order == [100, 0, -100]

    def test_unknown_results_do_not_exist(self):
        for result_id in ("nonsense", "01M3250V000000000000000012", welcome.add_sync(1).id):
            with self.assertRaises(exceptions.TaskResultDoesNotExist):
                greet.get_result(result_id)

    def test_handlers_share_the_tests_transaction(self):
        user = User.objects.create_user("ada")
        with self.captureOnCommitCallbacks(execute=True):
            django.add_on_commit(welcome, user.pk)
        django_outbox.add(welcome, user.pk)
        assert relay.flush() == 1
        self.env.run_until_idle()
        assert [job.result for job in welcome.jobs_sync()] == ["ada", "ada"]
""",
}


def test_django_runs_tasks_and_jobs_in_its_test_cases(tmp_path):
    (tmp_path / "shop").mkdir()
    with Shell(tmp_path, {"DJANGO_SETTINGS_MODULE": "settings"}) as shell:
        for name, text in FILES.items():
            shell.write(Snippet("python", name, text))
        shell.type(Command("python -m django test tests 2>&1", "…Ran 10 tests…OK…"))
