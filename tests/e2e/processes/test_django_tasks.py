"""The backend for Django's tasks framework, and handlers inside a Django TestCase."""

from tests.e2e.docs.snippets import Command, Shell, Snippet

FILES = {
    "settings.py": """
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "anvilmq.contrib.django_outbox", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "TEST": {"NAME": "test-db"}}}
TASKS = {"default": {
    "BACKEND": "anvilmq.contrib.django_tasks.AnvilBackend", "QUEUES": ["default", "urgent"], "OPTIONS": {"app": "shop.app"}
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
""",
    "tests.py": """
from datetime import timedelta
from django.contrib.auth.models import User
from django.test import TestCase
from anvilmq import testing
from anvilmq.contrib import django, django_outbox
from shop import app
from shop.compat import exceptions, signals

django.setup(app)
assert len(app.registry) == 6
from shop.tasks import divide, greet, order, record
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
        results = [divide.enqueue(0), divide.enqueue(2)]
        self.env.run_until_idle()
        for result in results:
            result.refresh()
        assert [result.status for result in results] == finished == ["FAILED", "SUCCESSFUL"]
        assert [error.exception_class for error in results[0].errors] == [ZeroDivisionError]

    def test_higher_priority_runs_first(self):
        app.queue("default").pause_sync()
        for priority in (-100, 0, 100):
            record.using(priority=priority).enqueue(priority)
        app.queue("default").resume_sync()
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
        shell.type(Command("python -m django test tests 2>&1", "…Ran 5 tests…OK…"))
