"""Generates programs with loops, joins, races and error handling.

A program is a tree of nodes. Each node takes a string and returns one, so a step that gets a wrong
result changes the argument of every later step.
"""

import itertools
import random

_LEAVES = ["step"] * 6 + ["sleep", "signal", "call", "ask"]
_BLOCKS = ["sequence", "loop", "loop", "join", "join", "race", "race", "try"]
_KEYS = ["ada", "bob", "cyd"]


class Generator:
    def __init__(self, seed):
        self._rng = random.Random(seed)
        self._ids = itertools.count()

    def program(self):
        """Return a program, and say whether its job is suspended or killed after each step."""
        rng = self._rng
        is_unstable = rng.random() < 0.1
        body = self._node("unstable") if is_unstable else self._node(rng.choice(_BLOCKS), depth=2)
        return {
            "body": {"kind": "sequence", "id": "main", "parts": [body, self._node("step")]},
            "disturbance": rng.choice(["suspend", "kill"]),
            # Only a loop that numbers its steps in an order that changes is a reason for a hold.
            "may_be_held": is_unstable,
        }

    def _child(self, depth):
        is_leaf = depth == 0 or self._rng.random() < 0.35
        return self._node(self._rng.choice(_LEAVES if is_leaf else _BLOCKS), depth)

    def _node(self, kind, depth=0):
        rng = self._rng
        node = {"kind": kind, "id": f"{kind}{next(self._ids)}"}
        match kind:
            case "step" | "call":
                node["fails"] = rng.random() < 0.15
                node["delay_ms"] = rng.choice([0, 0, 5, 20])
            case "sequence":
                node["parts"] = [self._child(depth - 1) for _ in range(2)]
            case "loop":
                node["keys"] = _KEYS[: rng.randint(2, 3)]
                node["source"] = rng.choice(["list", "set", "nested sets", "finished tasks"])
                node["naming"] = rng.choice(["key", "key", "index"])
                node["is_concurrent"] = rng.random() < 0.3
                node["body"] = self._child(depth - 1)
            case "unstable":
                node["keys"] = _KEYS
            case "join" | "race":
                node["method"] = rng.choice(["all", "group", "settled"])
                node["is_eager"] = rng.random() < 0.5
                node["parts"] = [self._child(depth - 1) for _ in range(rng.randint(2, 3))]
            case "try":
                node["body"] = self._child(depth - 1)
                node["on_error"] = self._child(0)
                node["cleanup"] = self._node("step") if rng.random() < 0.5 else None
        return node
