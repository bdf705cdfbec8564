"""The form that starts a template."""

import json
import secrets
from collections.abc import Container, Sequence
from datetime import datetime
from typing import Final, NamedTuple

import msgspec
from starlette.responses import RedirectResponse, Response

from anvilmq import errors
from anvilmq.management import run_times
from anvilmq_dashboard.actions import earlier_runs, inputs, questions
from anvilmq_dashboard.actions.earlier_runs import EarlierRun
from anvilmq_dashboard.actions.questions import Question
from anvilmq_dashboard.presentation import remedies
from anvilmq_dashboard.presentation.formats import enum_field, shorten
from anvilmq_dashboard.web.context import Context
from anvilmq_operations.descriptions import run_parameters
from anvilmq_proto.v1 import flow_template_service_pb2 as template_api
from anvilmq_proto.v1.flow_service_pb2 import RunTime
from anvilmq_proto.v1.types_pb2 import Confirmation

_TIME_INPUTS: Final = {"run_time_ms": "at", "time_zone": "time_zone"}
"""The form's input for each field of the request."""
_EXAMPLES: Final = {"integer": "a whole number, such as 12", "number": "a number, such as 1.5"}


class Field(NamedTuple):
    """The input for a parameter. It holds JSON, unless the parameter is free text."""

    parameter: template_api.FlowParameter

    @property
    def name(self) -> str:
        return f"param-{self.parameter.name}"

    @property
    def type(self) -> str:
        return enum_field(self.parameter, "type") or "string"

    @property
    def choices(self) -> dict[str, str]:
        """The label of each allowed value."""
        allowed = self.parameter.enum_json or (["true", "false"] if self.type == "boolean" else [])
        return {
            self.to_text(value): json.loads(value) if self.type == "string" else value
            for value in allowed
        }

    @property
    def is_text(self) -> bool:
        return self.type == "string" and not self.parameter.enum_json

    def to_text(self, value_json: str) -> str:
        if not value_json.startswith('"'):
            return value_json  # Parsing could round a number.
        text: str = json.loads(value_json)
        return text if self.is_text else json.dumps(text, ensure_ascii=False)

    def to_json(self, text: str) -> msgspec.Raw:
        """Raises ValueError if the text is not JSON. The broker checks its type and value."""
        if not text and not (self.is_text and self.parameter.HasField("default_json")):
            raise ValueError("Enter a value.")
        encoded = json.dumps(text) if self.is_text else text
        try:
            msgspec.json.decode(encoded)
        except (msgspec.DecodeError, RecursionError) as error:
            if self.type in _EXAMPLES:
                raise ValueError(f"Enter {_EXAMPLES[self.type]}.") from None
            problem = inputs.json_problem(encoded) or str(error)
            raise ValueError(f"Enter a JSON {self.type}: {problem}.") from None
        return msgspec.Raw(encoded)


async def show_form(context: Context) -> Response:
    """Show the form with the template's defaults. If the URL names an earlier run, use that run's
    values and time.
    """
    fields = await _fields(context)
    earlier = await earlier_runs.load(context)
    values: dict[str, str] = {}
    time_inputs: dict[str, str] = {}
    notice = ""
    time_notice = ""
    if earlier is not None:
        values = earlier.values
        # `notice` tells the user where the form differs from the earlier run.
        if fields and not earlier.flow.parameters_json:
            notice = "The parameters of that run were not recorded, so these are the defaults."
        else:
            defaults = run_parameters.split(earlier.flow.defaults_json)
            notice = _describe_changes(
                fields, values, defaults, is_recorded=bool(earlier.flow.defaults_json)
            )
        time_inputs, time_notice = _repeat_time(earlier)
    form = {
        field.name: field.to_text(values.get(field.parameter.name, field.parameter.default_json))
        for field in fields
    }
    form["run_key"] = _new_run_key()  # An idempotency key, so that submitting twice starts one run.
    return _render(
        context, fields, form | time_inputs, earlier, notice=notice, time_notice=time_notice
    )


def _render(
    context: Context,
    fields: list[Field],
    form: dict[str, str],
    earlier: EarlierRun | None,
    *,
    problems: dict[str, str] | None = None,
    notice: str = "",
    time_notice: str = "",
    warnings: Sequence[str] = (),
    status: int = 200,
) -> Response:
    """Show the form. `form` has the text of each input, and `problems` has its error message, both
    by input name. `warnings` are those of the broker that the notice has.
    """
    shown = Confirmation(warnings=warnings, shown_at_ms=context.info.now_at_ms)
    return context.render(
        "run.html",
        status=status,
        fields=fields,
        form=form,
        derived=earlier.expressions if earlier else {},
        scheduler=earlier.flow.root.job.scheduler if earlier else "",
        problems=problems or {},
        notice=notice,
        time_notice=time_notice,
        question_id=questions.remember(context, Question(confirmation=shown)),
    )


def _repeat_time(earlier: EarlierRun) -> tuple[dict[str, str], str]:
    """Return the form inputs that give a new run the same logical time as an earlier one, and a
    notice about them.

    That is the time that steps see as `$(run.time)` and `$(run.date)`, and not the time at which
    the run starts.
    """
    run_time = earlier.time
    warning = ""
    if not earlier.flow.run_time.time_zone:
        warning = " That run did not record its time zone, so check the one below."
    local = run_times.local_time(run_time)
    precision = "milliseconds" if local.microsecond else "seconds"
    time_inputs = {"at": local.isoformat(timespec=precision), "time_zone": run_time.time_zone}
    date = earlier_runs.date_of(run_time)
    return (
        time_inputs,
        f"That run was for {date}, and so is the new one unless you change its time.{warning}",
    )


def _run_time_ms(text: str, time_zone: str) -> int:
    """Convert the form's ISO date or time to Unix milliseconds. Raises InvalidOption.

    An empty input gives 0, which asks the broker for the current time.
    """
    if not text:
        return 0
    try:
        at = datetime.fromisoformat(text)
    except ValueError:
        raise run_times.InvalidOption(
            "at", "enter a date or a time, such as 2030-01-31 or 2030-01-31T09:30"
        ) from None
    has_time_of_day = len(text) > len("YYYY-MM-DD")
    return run_times.to_request_ms(at if has_time_of_day else at.date(), time_zone)


def _describe_changes(
    fields: list[Field], used: dict[str, str], defaults: dict[str, str], *, is_recorded: bool
) -> str:
    """Explain how a template's parameters differ from those of an earlier run."""
    current = {field.parameter.name: field.parameter.default_json for field in fields}
    changed = [
        f"{name} (now {shorten(current[name]) or 'required'})"
        for name, value in defaults.items()
        if name in current and json.loads(value) != json.loads(current[name] or "null")
    ]
    missing = (
        "That run did not have these parameters"
        if is_recorded
        else "That run did not record these parameters"
    )
    lists = {
        "The form has the values of that run, but these defaults have changed since": changed,
        f"{missing}, so any defaults are the current ones": sorted(current.keys() - used.keys()),
        "The template no longer has these parameters of that run": sorted(
            used.keys() - current.keys()
        ),
    }
    return " ".join(f"{text}: {', '.join(names)}." for text, names in lists.items() if names)


async def start(context: Context) -> Response:
    """Start a run from the submitted form and redirect to it, or show the form's problems."""
    fields = await _fields(context)
    earlier = await earlier_runs.load(context)
    form = dict(await context.form())
    values, problems = _parse_parameters(fields, form)
    notice = ""
    warnings: Sequence[str] = ()
    time_zone = form.get("time_zone", "").strip()
    try:
        run_time_ms = _run_time_ms(form.get("at", "").strip(), time_zone)
    except run_times.InvalidOption as error:
        problems[error.option] = error.problem
    if not problems and earlier is not None and earlier.time.at_ms:
        new_time = RunTime(at_ms=run_time_ms or context.info.now_at_ms, time_zone=time_zone)
        if derived := earlier.derive(values, new_time):
            values |= derived
            run_time_ms = new_time.at_ms  # The run must not read the clock again.
        problems = _check_old_dates(earlier, values, new_time, form)
    if not problems:
        request = template_api.RunFlowTemplateRequest(
            template=context.param("name"),
            parameters_json=msgspec.json.encode(values).decode(),
            run_key=form.get("run_key"),
            run_time_ms=run_time_ms,
            time_zone=time_zone,
        )
        if earlier is not None:
            request.repeats_flow_id = earlier.flow.root.job.job_id
        try:
            flow_id = await _start_as_shown(context, request, form)
            if flow_id:
                return RedirectResponse(f"/flows/{flow_id}", 303)
            notice, warnings = await _review(context, request)
        except errors.AlreadyExists:
            # The run key is an idempotency key, which the form gets when it is opened.
            notice = "This form has already started a run with other values. Submit it again to start another run."
            form["run_key"] = _new_run_key()
        except errors.InvalidArgument as error:
            problems = _problem_by_input(error, values)
            if not problems:
                raise
    return _render(
        context,
        fields,
        form,
        earlier,
        problems=problems,
        notice=notice,
        warnings=warnings,
        status=400,
    )


async def _start_as_shown(
    context: Context, request: template_api.RunFlowTemplateRequest, form: dict[str, str]
) -> str:
    """Start the run and return its ID, or return "" if it has a date or warning to confirm."""
    question = questions.answered(context)
    shown = question.confirmation if question and question.confirmation else Confirmation()
    request.confirmed.CopyFrom(Confirmation(warnings=shown.warnings))
    if shown.shown_at_ms and not form.get("at", "").strip():
        # The form has shown the run as being for today.
        request.confirmed.date = _date_of(request, shown.shown_at_ms)
    try:
        return (await context.admin.run_flow_template(request)).flow_id
    except errors.RevisionMismatch:
        return ""


async def _review(
    context: Context, request: template_api.RunFlowTemplateRequest
) -> tuple[str, Sequence[str]]:
    """Return a notice with a run's date and warnings, and those warnings."""
    request.ClearField("confirmed")
    request.dry_run = True
    warnings = (await context.admin.run_flow_template(request)).warnings
    date = _date_of(request, request.run_time_ms or context.info.now_at_ms)
    sentences = [f"The run is for {date}.", *warnings, "Click Start again to run it anyway."]
    return remedies.with_buttons(" ".join(sentences)), warnings


def _date_of(request: template_api.RunFlowTemplateRequest, at_ms: int) -> str:
    return earlier_runs.date_of(RunTime(at_ms=at_ms, time_zone=request.time_zone))


def _check_old_dates(
    earlier: EarlierRun, values: dict[str, msgspec.Raw], new_time: RunTime, form: dict[str, str]
) -> dict[str, str]:
    """Return a message for each input that still has the earlier run's date, unless the user has
    seen it.

    `form` records the new date that the messages were shown for, so that submitting it again starts
    the run.
    """
    old_date = earlier_runs.date_of(earlier.time)
    new_date = earlier_runs.date_of(new_time)
    if new_date in (old_date, form.get("checked_date")):
        return {}
    form["checked_date"] = new_date
    message = (
        f"This still has its value for {old_date}, but the new run is for {new_date}. "
        "Change it, or click Start again to keep it."
    )
    return {
        f"param-{name}": message
        for name in earlier.unchanged(values)
        if name not in earlier.expressions
        and (old_date in earlier.values[name] or name in earlier.from_previous_tick)
    }


def _parse_parameters(
    fields: list[Field], form: dict[str, str]
) -> tuple[dict[str, msgspec.Raw], dict[str, str]]:
    """Return the JSON value of each valid parameter, and an error message for each invalid input.

    A parameter that was added to the template after the form was opened has no input, so its
    default is added to `form`.
    """
    values: dict[str, msgspec.Raw] = {}
    problems: dict[str, str] = {}
    for field in fields:
        try:
            default_text = field.to_text(field.parameter.default_json)
            text = form.setdefault(field.name, default_text)
            values[field.parameter.name] = field.to_json(text)
        except ValueError as error:
            problems[field.name] = str(error)
    return values, problems


def _problem_by_input(
    error: errors.InvalidArgument, parameter_names: Container[str]
) -> dict[str, str]:
    """Return the broker's message under the name of the form input that caused it.

    The result is empty unless the error is about a parameter, the run's time or its time zone.
    """
    parameter = error.metadata.get("parameter", "")
    request_field = error.metadata.get("field", "")
    if parameter in parameter_names:
        return {f"param-{parameter}": error.message.removeprefix("parameters_json: ")}
    if request_field in _TIME_INPUTS:
        return {_TIME_INPUTS[request_field]: error.message.removeprefix(f"{request_field}: ")}
    return {}


def _new_run_key() -> str:
    """The form carries the run's key, so submitting it twice starts one run."""
    return f"dashboard-{secrets.token_hex(12)}"


async def _fields(context: Context) -> list[Field]:
    response = await context.admin.get_flow_template(
        template_api.GetFlowTemplateRequest(name=context.param("name"))
    )
    return [Field(parameter) for parameter in response.template.parameters]
