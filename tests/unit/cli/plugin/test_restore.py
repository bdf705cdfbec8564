"""`kubectl anvilmq restore` makes one request, and reports what the operator does with it."""

import json
from types import SimpleNamespace

import pytest

from anvilmq import errors
from anvilmq_cli import exits
from anvilmq_cli.connections import Connection
from anvilmq_cli.output.printer import Format, Printer
from anvilmq_cli.output.terminal import Terminal
from anvilmq_cli.plugin import restore as command
from anvilmq_cli.plugin.kubectl import Kubectl
from tests.support import scripts

NAME = "anvilmq-19700101T000001.000Z.db"


def condition(name, status, reason="Any", message=""):
    return {"type": name, "status": status, "reason": reason, "message": message}


class Cluster:
    """A fake kubectl and clock. Each wait applies the next of the operator's `updates`."""

    def __init__(self, *updates, spec=None, **status):
        conditions = [condition("Ready", "False"), condition("DataIntact", "True")]
        self.broker = {
            "metadata": {"uid": "u1", "namespace": "shop"},
            "spec": spec or {},
            "status": {"image": "broker:1", "conditions": conditions} | status,
        }
        self.requests = []
        self.connection_error = None
        self._updates = list(updates)
        self._now_s = 0

    def get(self, *_):
        return self.broker

    def annotate(self, _resource, _name, value):
        self.requests.append(json.loads(value))

    def admin(self):
        raise self.connection_error

    def monotonic(self):
        return self._now_s

    async def sleep(self, _seconds):
        self._now_s += 100
        if self._updates:
            phase, message, *conditions = self._updates.pop(0)
            self.broker["status"]["restore"] = self.requests[0] | {
                "phase": phase,
                "message": message,
            }
            self.broker["status"]["conditions"][:0] = conditions

    async def run(self, backup=NAME, *, hold=False, dry_run=False, yes=True):
        terminal = Terminal()
        printer = Printer(terminal, Format.TABLE)
        cli = SimpleNamespace(
            terminal=terminal,
            printer=printer,
            clock=self,
            connection=Connection(),
            now_ms=lambda: 7_201_000,
        )
        cli.admin = self.admin
        await command.restore(cli, self, backup, hold=hold, dry_run=dry_run, yes=yes)


@pytest.fixture(autouse=True)
def _running_operator(monkeypatch):
    monkeypatch.setattr(command, "operator_problem", lambda _: "")


async def test_command_shows_the_consequences_and_waits_for_the_outcome(capsys):
    cluster = Cluster(
        ("Restoring", "copying"),
        ("Completed", "all done"),
        restore={"id": "r0", "phase": "Completed"},
    )
    await cluster.run(hold=True)
    (request,) = cluster.requests
    expected = {
        "brokerUid": "u1",
        "previousId": "r0",
        "backup": NAME,
        "image": "broker:1",
        "hold": True,
    }
    assert request.items() >= expected.items()
    output = capsys.readouterr()
    assert "since 1970-01-01T00:00:01.000Z (2h ago)" in output.out
    assert "broker:1" in output.out
    assert output.out.endswith("all done\n")
    assert "copying\n" in output.err


@pytest.mark.parametrize(
    ("updates", "code", "message"),
    [
        ([("Refused", "it is truncated")], exits.FAILED, "nothing was changed: it is truncated"),
        ([("Failed", "it was interrupted")], exits.FAILED, "error: it was interrupted"),
        (
            [("Starting", "", condition("Stalled", "True", message="bad token"))],
            exits.FAILED,
            "cannot start: bad token",
        ),
        ([("Starting", "waiting")], exits.UNREACHABLE, r"has not finished \(waiting\)"),
        ([], exits.UNREACHABLE, "the operator has not accepted the request"),
    ],
)
async def test_command_fails_unless_the_restore_succeeds(updates, code, message):
    with pytest.raises(exits.CommandExit, match=message) as raised:
        await Cluster(*updates).run()
    assert raised.value.exit_code == code


async def test_restore_of_a_suspended_broker_ends_after_the_swap(capsys):
    await Cluster(("Starting", "waiting", condition("Ready", "False", "Suspended"))).run()
    assert "the Broker is still suspended" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"store": "Postgres"}, "in PostgreSQL"),
        ({"migration": {"phase": "Copying"}}, "is migrating"),
        ({"restore": {"phase": "Restoring", "backup": "b.db"}}, "b.db is being restored"),
        ({"spec": {"image": "broker:0"}}, "has not applied the Broker's image"),
    ],
)
async def test_broker_that_cannot_be_restored_gets_no_request(fields, message):
    cluster = Cluster(**fields)
    with pytest.raises(exits.CommandExit, match=message):
        await cluster.run()
    assert cluster.requests == []


@pytest.mark.parametrize(
    "options",
    [{"yes": False}, {"backup": "s3://other/a.db"}, {"backup": None}],
)
async def test_unconfirmed_or_invalid_command_makes_no_request(options):
    cluster = Cluster()
    with pytest.raises(exits.UsageError):
        await cluster.run(**options)
    assert cluster.requests == []


async def test_dry_run_makes_no_request(capsys):
    cluster = Cluster()
    await cluster.run(dry_run=True)
    assert cluster.requests == []
    assert "only a restore can verify this backup" in capsys.readouterr().err


async def test_backups_of_a_stopped_broker_are_listed_from_its_status(capsys):
    cluster = Cluster(
        imageChanges=[{"backup": NAME}, {}], restore={"id": "r0", "phase": "Completed"}
    )
    await cluster.run(None, yes=False)
    assert [line.split()[:2] for line in capsys.readouterr().out.splitlines()[1:]] == [
        [NAME, "2h"],
        ["replaced/r0", "-"],
    ]


async def test_restore_during_a_hold_keeps_the_hold(capsys):
    cluster = Cluster(("Completed", "done"), restoreHoldTime="1970-01-01T00:00:00Z")
    await cluster.run()
    assert cluster.requests[0]["hold"] is True
    assert "no job starts until" in capsys.readouterr().out


async def test_return_to_a_replaced_database_can_be_held():
    cluster = Cluster(("Completed", "done"))
    await cluster.run("replaced/r0", hold=True)
    assert cluster.requests[0]["hold"] is True


async def test_return_to_a_replaced_database_says_that_it_ends_the_current_hold(capsys):
    await Cluster(restoreHoldTime="1970-01-01T00:00:00Z").run("replaced/r0", dry_run=True)
    assert "the current hold ends; add --hold to keep it" in capsys.readouterr().out


def restarting(error):
    """Return a cluster whose Broker still reports that it is ready, although it cannot be
    reached.
    """
    conditions = [condition("Ready", "True"), condition("DataIntact", "True")]
    cluster = Cluster(("Completed", "done"), conditions=conditions, backup={"lastBackup": NAME})
    cluster.connection_error = error
    return cluster


OUTAGES = [
    exits.CommandExit(exits.UNREACHABLE, "error: cannot forward a port"),
    errors.Unavailable("it is down"),
]


@pytest.mark.parametrize("error", OUTAGES)
async def test_backups_of_an_unreachable_broker_are_listed_from_its_status(capsys, error):
    await restarting(error).run(None, yes=False)
    output = capsys.readouterr()
    assert NAME in output.out
    assert "only the ones in the Broker's status" in output.err


@pytest.mark.parametrize("error", OUTAGES)
async def test_unreachable_broker_does_not_prevent_the_return_to_a_replaced_database(error):
    cluster = restarting(error)
    await cluster.run("replaced/r0")
    assert len(cluster.requests) == 1


async def test_dry_run_fails_if_a_ready_broker_cannot_be_asked_to_verify():
    with pytest.raises(errors.Unavailable):
        await restarting(errors.Unavailable("it is down")).run(dry_run=True)


async def test_deletion_of_the_broker_is_reported_as_an_unknown_outcome():
    cluster = Cluster()
    cluster.get = lambda *_: {} if cluster.requests else cluster.broker
    with pytest.raises(exits.CommandExit, match="was deleted during the restore"):
        await cluster.run()


def test_kubectl_that_ctrl_c_has_ended_is_not_reported_as_a_lack_of_permissions(
    tmp_path, monkeypatch
):
    scripts.write_executable(
        tmp_path / "kubectl",
        "import signal\n"
        "signal.signal(signal.SIGINT, signal.SIG_DFL)\n"
        "signal.raise_signal(signal.SIGINT)\n",
    )
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(exits.CommandExit) as raised:
        Kubectl().get("brokers.anvilmq.io/default")
    assert raised.value.exit_code == exits.INTERRUPTED


@pytest.mark.parametrize(("hold", "is_suggested"), [(False, True), (True, False)])
async def test_plan_without_a_hold_says_who_needs_one(capsys, hold, is_suggested):
    await Cluster().run(hold=hold, dry_run=True)
    advice = "add --hold if you use approvals or durable handlers"
    assert (advice in capsys.readouterr().out) == is_suggested
