"""Remembers what each dialog has shown, so that its action does no more than that.

A dialog's button carries the ID of its question as `confirmed`. The action computes its facts again
(see `anvilmq_operations.consent.confirmations`), and asks again unless the question had all of
them. It then sends those facts to the broker, which refuses a request that has changed in between.
"""

import secrets
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1.types_pb2 import Confirmation

CHANGED: Final = "This has changed since it was shown, so nothing was done. Check it again."
_MAX_QUESTIONS: Final = 100


class Question(NamedTuple):
    """What a dialog has shown. A new run has a `confirmation`, which only the broker checks."""

    facts: frozenset[str] = frozenset()
    confirmation: Confirmation | None = None


@dataclass(frozen=True)
class Proposal[Result]:
    """An action on one item, as of now. It needs confirmation if it has any text.

    Attributes:
        apply: Performs the action.
        effect: Says what it will do.
        warnings: Sentences that each have a leading space.
    """

    apply: Callable[[], Awaitable[Result]]
    effect: str = ""
    warnings: str = ""
    facts: frozenset[str] = frozenset()

    @property
    def text(self) -> str:
        return f"{self.effect}{self.warnings}".strip()


def answered(context: Context) -> Question | None:
    """Return the question that the request confirms, unless there is none or it was forgotten."""
    question: Question | None = context.session.questions.get(context.param("confirmed"))
    return question


def is_confirmed(context: Context, facts: Iterable[str]) -> bool:
    """Return whether the request confirms a dialog that showed all of these facts."""
    question = answered(context)
    return question is not None and question.facts.issuperset(facts)


def remember(context: Context, question: Question) -> str:
    """Keep a question in the session, and return its ID."""
    questions = context.session.questions
    question_id = secrets.token_hex(12)
    questions[question_id] = question
    if len(questions) > _MAX_QUESTIONS:
        del questions[next(iter(questions))]
    return question_id


def ask(context: Context, template: str, question: Question, **values: Any) -> Response:
    """Show a dialog. It says that nothing was done if the request confirmed an earlier one."""
    has_changed = bool(context.param("confirmed"))
    return context.render(
        template,
        status=409 if has_changed else 200,
        question_id=remember(context, question),
        change=CHANGED if has_changed else "",
        **values,
    )
