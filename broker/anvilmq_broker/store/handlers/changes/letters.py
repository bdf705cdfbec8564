"""Prepares the dead letters of failed jobs, a bounded number of bytes at a time (rule 1.16).

A letter copies its job's payload. If the transaction or the disk has no room for the copy, the
letter *waits* in `waiting_letters`, without it. Deleting the job then adds the letter, which takes
the space that the deletion frees.
"""

from collections.abc import Container, Sequence
from typing import Final, NamedTuple

import msgspec

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.jobs.view import Body
from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.messages.long_calls import AddLetters
from anvilmq_broker.domain.queues import dead_letters
from anvilmq_broker.domain.queues.dead_letters import Letter
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.cache import StagedLetter
from anvilmq_broker.store.db.protocol import MAX_TRANSACTION_BYTES
from anvilmq_broker.store.handlers.ticks import repeated_ticks
from anvilmq_broker.store.protocol import Applied, Contained
from anvilmq_broker.store.queries import records
from anvilmq_broker.store.rows.job_rows import unpack_strings
from anvilmq_broker.store.transaction import Transaction

MAX_ADDED: Final = 500
MAX_ADDED_BYTES: Final = MAX_TRANSACTION_BYTES // 2
"""Limits the waiting letters that one AddLetters command adds, beyond the first."""
MAX_MOVED_BYTES: Final = 2 * MAX_TRANSACTION_BYTES
"""Limits the waiting letters of a flow whose jobs must be deleted together."""

_RUNS_AGAIN: Final = frozenset(State) - {State.FAILED, State.CANCELLED}
_decode: Final = msgspec.msgpack.Decoder(Letter).decode


class Waiting(NamedTuple):
    """A waiting letter, with the number and the current state of its failed job."""

    id: int
    number: int
    size: int
    state: int


class TooManyWaiting(Exception):
    """Jobs cannot be deleted in one transaction, because their waiting letters are too large."""

    def __init__(self, *, has_space: bool) -> None:
        problem = "the dead letters of this flow's failed jobs have yet to be added"
        if has_space:
            self.rejection = Rejection("NOT_READY", f"{problem}; retry the request")
        else:
            self.rejection = Rejection(
                "STORAGE_FULL",
                f"{problem}, and the disk is full; expand the volume, or first delete those jobs "
                "with `anvilmq job rm --state failed --force`",
            )


def prepare(tx: Transaction, failed: Sequence[Job]) -> None:
    """Stage or store a letter for each failed job whose queue has dead-letter settings.

    Staged letters are added only after the current command. That command may be giving consecutive
    job numbers to its own new jobs, and a letter must not take one of them.
    """
    settings = {
        job.queue: tx.controls(tx.get_or_create_queue(job.queue)).settings for job in failed
    }
    jobs = {job.number: job for job in failed if dead_letters.applies(job, settings[job.queue])}
    if not jobs:
        return
    sources = {
        number: (headers, size) for number, headers, size in sql.letter_sources(tx.db, list(jobs))
    }
    # A failed job that is itself a letter passes on the chain of failures that led to it.
    chains = records.chains_of(tx.db, list(jobs))
    ticks = repeated_ticks.of_failures(tx, list(jobs.values()))
    room = _room(tx)
    added: list[Letter] = []
    waiting: list[Letter] = []
    for number, job in jobs.items():
        packed_headers, size = sources[number]
        headers = unpack_strings(packed_headers) or {}
        letter = dead_letters.letter_for(
            job, headers, chains.get(number), settings[job.queue], ticks.get(number)
        )
        if letter is None:
            continue
        room -= size
        if room > 0:
            added.append(letter)
        else:
            waiting.append(letter)
    _stage(tx, added, retried=())
    _store(tx, waiting)


def add_waiting(tx: Transaction, _command: AddLetters) -> Applied:
    """Stage the oldest waiting letters. After an error, take only one, to find its cause."""
    selected: list[Waiting] = []
    room = MAX_ADDED_BYTES
    for waiting in _oldest(tx, 1 if tx.is_isolating else MAX_ADDED):
        room -= waiting.size
        if selected and room < 0:
            break
        selected.append(waiting)
    _take(tx, selected, _RUNS_AGAIN)
    return Applied(Done(), [])


def discard_oldest(tx: Transaction, error: Exception) -> Applied:
    """Give up the oldest waiting letter, which cannot be added and would hold up the others."""
    [oldest] = _oldest(tx, 1)
    sql.take_waiting_letters(tx.db, [oldest.id])
    tx.staged.waiting_letters -= 1
    return Applied(Done(), [Contained(f"the dead letter of job {oldest.number}", error)])


def waiting_for(tx: Transaction, numbers: Sequence[int]) -> list[Waiting]:
    """Return the waiting letters of these jobs, oldest first."""
    if not tx.staged.waiting_letters:
        return []
    return sorted(Waiting(*row) for row in sql.waiting_letters_of_jobs(tx.db, numbers))


def add_before_deletion(tx: Transaction, numbers: Sequence[int]) -> None:
    """Stage the waiting letters of jobs that are about to be deleted."""
    selected = waiting_for(tx, numbers)
    has_several_jobs = len({waiting.number for waiting in selected}) > 1
    if has_several_jobs and sum(waiting.size for waiting in selected) > MAX_MOVED_BYTES:
        raise TooManyWaiting(has_space=tx.db.has_capacity())
    # A retry that is deleted before it completes has not done the job's work.
    _take(tx, selected, {State.COMPLETED})


def _room(tx: Transaction) -> int:
    """Return how many bytes of new letters the transaction can take. None may overtake others."""
    if tx.staged.waiting_letters or not tx.db.has_capacity():
        return 0
    staged_bytes = sum(len(letter.job.data) for letter in tx.staged.letters)
    return MAX_TRANSACTION_BYTES - tx.db.transaction_bytes - staged_bytes


def _oldest(tx: Transaction, limit: int) -> list[Waiting]:
    return [Waiting(*row) for row in sql.oldest_waiting_letters(tx.db, limit)]


def _store(tx: Transaction, letters: Sequence[Letter]) -> None:
    if not letters:
        return
    first_id = sql.last_waiting_letter(tx.db) + 1
    rows = [
        (letter_id, _failed_number(letter), dead_letters.encode(letter))
        for letter_id, letter in enumerate(letters, first_id)
    ]
    sql.insert_waiting_letters(tx.db, rows)
    tx.staged.waiting_letters += len(rows)


def _take(tx: Transaction, selected: Sequence[Waiting], retried_states: Container[int]) -> None:
    """Stage waiting letters. A job in one of `retried_states` has run again since it failed."""
    if not selected:
        return
    rows = sql.take_waiting_letters(tx.db, [waiting.id for waiting in selected])
    tx.staged.waiting_letters -= len(rows)
    retried = {waiting.number for waiting in selected if waiting.state in retried_states}
    _stage(tx, [_decode(encoded) for _, encoded in sorted(rows)], retried)


def _stage(tx: Transaction, letters: Sequence[Letter], retried: Container[int]) -> None:
    """Load the letters' payloads, so that they are added after the current command."""
    if not letters:
        return
    rows = sql.letter_bodies(tx.db, sorted(set(map(_failed_number, letters))))
    bodies = {
        row.job_id: Body(
            row.data,
            row.content_type or "",
            unpack_strings(row.headers),
            unpack_strings(row.labels),
        )
        for row in rows
    }
    for letter in letters:
        number = _failed_number(letter)
        staged = StagedLetter(letter.to_job(bodies[number]), letter.chain, number in retried)
        tx.staged.letters.append(staged)


def _failed_number(letter: Letter) -> int:
    return letter.chain[-1].ref.number
