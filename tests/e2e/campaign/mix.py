"""Chooses which kinds of trouble a history has.

If every history had every kind, each would be rare, and the events would hide each other's effects.
For example, a restart repairs what an earlier edit has broken. A history therefore has only a few
kinds, and has them often.
"""

from dataclasses import dataclass
from random import Random

from tests.e2e.campaign.installation import PARTS

_WEIGHTS = {
    "run_directly": 1,
    "trigger": 1,
    "approve": 1,
    "release": 1,
    "edit_limit": 2,
    "edit_parameters": 3,
    "delete_definition": 3,
    "delete_run": 1,
    "cancel": 2,
    "retry": 4,
    "suspend_job": 3,
    "evict_pod": 2,
    "delete_job": 1,
}


@dataclass(frozen=True)
class Mix:
    """The probabilities of one history.

    Attributes:
        weights: The relative frequency of each event.
        victims: The processes that can be killed or frozen.
        pod_seconds: The times for which a pod can run.
        hang_chance: The chance that a pod with a time limit never finishes.
        removal_chance: The chance that a finished pod is soon deleted with its node.
    """

    weights: dict[str, int]
    victims: list[str]
    pod_seconds: list[float]
    failure_chance: float
    hang_chance: float
    removal_chance: float


def choose(seed):
    random = Random(f"mix {seed}")
    weights = dict(random.sample(list(_WEIGHTS.items()), random.randint(3, 5)))
    if random.random() < 0.7:
        weights["disturb"] = 3
    return Mix(
        weights,
        victims=random.choice([["broker"], ["broker"], ["operator"], ["runner"], list(PARTS)]),
        pod_seconds=random.choice([[0.3, 0.3, 1, 2], [0.3, 1, 2, 4, 7], [2, 5, 8]]),
        failure_chance=random.choice([0.1, 0.3, 0.6]),
        hang_chance=random.choice([0.1, 0.3, 0.6]),
        removal_chance=random.choice([0, 0.4, 1]),
    )
