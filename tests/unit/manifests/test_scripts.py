"""The advice about a value in a script keeps that value from becoming code."""

import subprocess
import sys

import pytest

from anvilmq import testing
from anvilmq_manifests import pitfalls
from tests.support.manifests import env, step, template, write

VALUES = [
    "Ann, who owes $50",
    'it\'s "quoted"',
    "`echo run` $(echo run) $(WHO) $$ $(params.who)",
    "two  spaces\nand a second line *",
    '"; echo run; "',
]
PASTED = "Kubernetes pastes the value of $(WHO) into the script, where it can run as code; "
SHELL_ADVICE = 'read it inside double quotes, as in "$WHO"'


def greeting(command, args=(), **variables):
    variables = variables or {"WHO": "$(params.who)"}
    main = {"command": list(command), "args": list(args), "env": env(**variables)}
    return template(step("say", main=main), params=[{"name": "who"}])


def warnings_of(manifest):
    """Return the warnings without their fields."""
    warnings = pitfalls.warnings("FlowTemplate", manifest["spec"], {})
    return [warning.partition(": ")[2] for warning in warnings]


@pytest.mark.parametrize(
    ("command", "args", "advice"),
    [
        (["sh", "-c", "echo $(WHO)"], [], SHELL_ADVICE),
        (["/bin/bash", "-euo", "pipefail", "-c"], ["echo $(WHO)"], SHELL_ADVICE),
        (["bash", "-ceo", "pipefail", "--"], ["echo $(WHO)"], SHELL_ADVICE),
        ([], ["timeout", "60", "sh", "-ec", "echo $(WHO)"], SHELL_ADVICE),
        (["python3", "-u", "-c"], ["print('$(WHO)')"], 'read it with os.environ["WHO"]'),
        (["node", "-e"], ["console.log('$(WHO)')"], "read it with process.env.WHO"),
    ],
)
def test_value_that_is_pasted_into_a_script_gets_a_warning(command, args, advice):
    assert warnings_of(greeting(command, args)) == [PASTED + advice]


@pytest.mark.parametrize(
    "command",
    [
        ["echo", "$(WHO)"],
        ["sh", "-c", 'echo "$1"', "sh", "$(WHO)"],
        ["sh", "greet.sh", "-c", "$(WHO)"],
        ["sh", "-c", 'eval "$WHO"'],
        ["sh", "-c", "echo $$(WHO) $(FIXED) $(date)"],
        ["python", "-m", "greet", "-c", "$(WHO)"],
    ],
)
def test_value_that_stays_out_of_the_code_gets_no_warning(command):
    assert warnings_of(greeting(command, WHO="$(params.who)", FIXED="text")) == []


def test_value_is_followed_through_another_variable():
    manifest = greeting(["sh", "-c", "echo $(WHO)"], NAME="$(params.who)", WHO="dear $(NAME)")
    assert warnings_of(manifest) == [PASTED + SHELL_ADVICE]


def test_variable_that_a_shell_cannot_read_gets_a_new_name():
    (warning,) = warnings_of(
        greeting(["sh", "-c", "echo $(my-who)"], **{"my-who": "$(params.who)"})
    )
    assert warning.endswith(
        'rename the variable to my_who, and read it inside double quotes, as in "$my_who"'
    )


def test_shell_from_the_pod_defaults_is_recognized():
    manifest = greeting([], ["echo $(WHO)"])
    del manifest["spec"]["steps"][0]["job"]["pod"]["spec"]["containers"][0]["command"]
    default = {"name": "main", "command": ["sh", "-ec"]}
    manifest["spec"]["podDefaults"] = {"spec": {"containers": [default]}}
    assert warnings_of(manifest) == [PASTED + SHELL_ADVICE]


def test_payload_that_is_pasted_into_the_script_of_a_scheduler_gets_a_warning():
    job = step("say", "echo $(WHO)", main={"env": env(WHO="$(data.who)")})["job"]
    (warning,) = pitfalls.warnings("JobScheduler", {"schedule": "@daily", "jobTemplate": job}, {})
    assert warning.endswith(PASTED + SHELL_ADVICE)


@pytest.mark.parametrize(
    ("program", "mistake", "advised"),
    [
        (["sh", "-c", "printf %s HERE"], "$(params.who)", '"$VARIABLE"'),
        (["sh", "-c", "printf %s HERE"], "$(VARIABLE)", '"$VARIABLE"'),
        (
            [sys.executable, "-Sc", "import os; print(HERE, end='')"],
            "'$(VARIABLE)'",
            'os.environ["VARIABLE"]',
        ),
        (["printf", "%s", "HERE"], "$(params.who)", "$(VARIABLE)"),
    ],
)
async def test_values_arrive_unchanged_after_the_advice(tmp_path, program, mistake, advised):
    def with_text(text):
        command = [word.replace("HERE", text) for word in program]
        return greeting(command, VARIABLE="$(params.who)")

    (warning,) = warnings_of(with_text(mistake))
    assert advised in warning
    corrected = with_text(advised)
    assert warnings_of(corrected) == []

    async with testing.env(manifests=[write(tmp_path, corrected)]) as environment:
        stub = environment.stub("say")
        for value in VALUES:
            await (await environment.app.run_template("pipeline", {"who": value})).result()
    assert [output_of(call) for call in stub.calls] == VALUES


def output_of(call):
    """Run the command that a container would get."""
    return subprocess.check_output(call.command, env=call.env, text=True)
