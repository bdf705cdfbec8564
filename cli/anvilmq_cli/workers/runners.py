"""The `anvilmq worker exec` and `anvilmq worker http` commands, which run jobs without an SDK
handler.
"""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING, Annotated, Literal, TypedDict, Unpack

from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.input import files, times, values
from anvilmq_cli.input.options import argument, option
from anvilmq_cli.workers.commands import Grace, Http, WorkerName
from anvilmq_common.platforms import require_posix

if TYPE_CHECKING:
    from anvilmq.app import Anvil
    from anvilmq_handlers.catch_all import Handler

Queues = Annotated[str, option("--queues A,B", "Queues to process.")]


class WorkerFlags(TypedDict):
    """The options that both commands have."""

    job: Annotated[
        list[str] | None,
        option(
            "--job NAME",
            "Run only jobs with this name, and release others. Can be repeated. Defaults to all.",
        ),
    ]
    concurrency: Annotated[
        int | None,
        option("--concurrency N", "Maximum number of jobs to run at once. Defaults to 8.", min=1),
    ]
    grace: Grace
    http: Http
    name: WorkerName
    log_format: Annotated[
        Literal["auto", "text", "json"] | None,
        option(
            "--log-format FORMAT", "text, json, or auto for text on a terminal. Defaults to auto."
        ),
    ]


def exec_command(
    cli: Cli,
    command: Annotated[
        list[str], argument("-- COMMAND...", "The program to run, and its arguments.")
    ],
    *,
    queues: Queues,
    permanent_exit_code: Annotated[
        list[int] | None,
        option(
            "--permanent-exit-code N",
            "Do not retry after this exit code. Can be repeated.",
            min=1,
            max=255,
        ),
    ] = None,
    **flags: Unpack[WorkerFlags],
) -> int:
    """Run a command for each job.

    The command reads the payload from standard input, and the job's details from variables such as
    ANVILMQ_JOB_ID. Its standard output becomes the result, and its standard error goes to the job's
    log. Any exit code other than 0 fails the attempt.

    \b
    anvilmq worker exec --queues reports -- ./report.sh --format pdf
    """
    require_posix("`anvilmq worker exec`")
    from anvilmq_handlers.command import CommandHandler

    if shutil.which(command[0]) is None:
        raise exits.UsageError(
            "COMMAND",
            f"{command[0]!r} is not an executable file or a program on PATH; "
            "check its permissions, start a relative path with ./, or use sh -c",
        )
    app = _create_app(CommandHandler(command, permanent_exit_code or ()).run, queues, flags)
    return _run(cli, app, command[0], flags)


def http_command(
    cli: Cli,
    target: Annotated[str, argument("URL", "URL that receives each job.")],
    *,
    queues: Queues,
    header: Annotated[
        list[str] | None,
        option(
            "-H --header NAME:VALUE",
            "Additional request header. Use @FILE to read one header per line. Can be repeated.",
        ),
    ] = None,
    method: Annotated[
        Literal["POST", "PUT", "PATCH", "DELETE", "GET"],
        option("--method METHOD", "POST, PUT, PATCH, DELETE or GET."),
    ] = "POST",
    retry_status: Annotated[
        list[int] | None,
        option(
            "--retry-status N", "Also retry after this status. Can be repeated.", min=300, max=499
        ),
    ] = None,
    request_timeout: Annotated[
        str | None,
        option(
            "--request-timeout DURATION", "Fail an attempt whose request takes longer than this."
        ),
    ] = None,
    **flags: Unpack[WorkerFlags],
) -> int:
    """Send each job to a URL.

    The payload is the body of the request, and the job's details are in headers such as
    AnvilMQ-Job-Id. The body of a 2xx response becomes the result. Connection errors and the
    statuses 408, 425 and 5xx are retried. A 429 holds the queue without using an attempt. Any other
    status fails the job permanently.

    \b
    anvilmq worker http --queues hooks http://localhost:8000/tasks
    """
    from anvilmq_common.install import needs_extra

    with needs_extra("http"):
        from anvilmq_handlers.request import HttpHandler
        from anvilmq_handlers.request_parts import check_header, check_url
    try:
        check_url(target)
    except ValueError as error:
        raise exits.UsageError("URL", str(error)) from error
    headers = _read_headers(cli, header or [])
    try:
        for name, value in headers.items():
            check_header(name, value)
    except ValueError as error:
        raise exits.UsageError("--header", str(error)) from error
    timeout_s = None
    if request_timeout:
        timeout_s = times.duration_ms("--request-timeout", request_timeout) / 1_000
    # The handler calls `hold` to pause a queue after a 429. That lambda can use `app` although it
    # is created below, because no job runs before then.
    handler: HttpHandler = HttpHandler(
        target,
        lambda: headers,
        hold=lambda queue, duration: app.queue(queue).rate_limit_for(duration),
        method=method,
        retry_statuses=retry_status or (),
        timeout_s=timeout_s,
    )
    app: Anvil = _create_app(handler.run, queues, flags)
    app.on_shutdown(handler.close)
    return _run(cli, app, "HTTP requests", flags)


def _read_headers(cli: Cli, texts: list[str]) -> dict[str, str]:
    """Parse the --header values, each of which is `NAME: VALUE` or an `@FILE` with one header per
    line.
    """
    lines: list[str] = []
    for text in texts:
        if text.startswith("@"):
            lines += _read_header_file(cli, text.removeprefix("@"))
        else:
            lines.append(text)
    headers = {}
    for line in lines:
        name, colon, value = line.partition(":")
        if not colon:
            raise exits.UsageError(
                "--header", "a header has no colon; write each one as 'NAME: VALUE'"
            )
        headers[name.strip()] = value.strip()
    return headers


def _read_header_file(cli: Cli, path: str) -> list[str]:
    """Return the non-blank lines of a file. Raises UsageError if it is empty or not UTF-8."""
    data = files.read("--header", path, cli.terminal)
    from anvilmq_manifests import parsing

    problem = parsing.encoding_problem(data)
    if not problem and not data.strip():
        problem = "is empty; add one header per line"
    if problem:
        raise exits.UsageError("--header", f"{files.display_name(path)} {problem}")
    return [line for line in data.decode("utf-8-sig").splitlines() if line.strip()]


def _create_app(handler: Handler, queues: str, flags: WorkerFlags) -> Anvil:
    from anvilmq._codec.option_values import is_job_name, is_queue_name
    from anvilmq_handlers.catch_all import create_app

    served, names = values.split_list("--queues", queues), flags["job"] or []
    for flag, texts, is_valid, rule in (
        (
            "--queues",
            served,
            is_queue_name,
            "use up to 128 letters, digits and the characters _ . : -",
        ),
        ("--job", names, is_job_name, "use 1 to 128 bytes without control characters"),
    ):
        if invalid := [text for text in texts if not is_valid(text)]:
            raise exits.UsageError(flag, f"{invalid[0]!r} is not a valid name; {rule}")
    return create_app(handler, served, names)


def _run(cli: Cli, app: Anvil, description: str, flags: WorkerFlags) -> int:
    from anvilmq_cli.workers import startup, worker_logs

    if grace := flags["grace"]:
        times.duration_ms("--grace", grace)
    with worker_logs.configured(cli.terminal.stderr, None, flags["log_format"]):
        startup.connect(app, cli.resolve_connection())
    return startup.serve(
        cli,
        app,
        description,
        concurrency=flags["concurrency"] or 8,
        grace=grace,
        http=flags["http"],
        name=flags["name"] or "",
    )
