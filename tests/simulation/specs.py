"""Builds random jobs, flows and definitions. Names come from small sets, so features collide."""

import json
import random

QUEUES, GROUPS, KEYS = ("a", "b", "c"), ("g", "h"), ("k", "l")
TEMPLATES = ("inner", "outer")
REPEATABLE = "again"
"""Starts the name of each step that runs despite a failure, and that a retry of that failure
therefore repeats.
"""

POLICY = {
    "max_attempts": (1, 2),
    "backoff": ({"delay_ms": 500, "jitter": 0.5},),
    "lease_ms": (5_000,),
    "attempt_timeout_ms": (3_000,),
    "max_stalled": (0, 1),
    "max_starts": (2,),
    "retain_completed_ms": (0, 2_000),
    "retain_failed_ms": (0, 2_000),
    "receipt_ttl_ms": (1_000,),
    "ignore_handler_limits": (True,),
    "keep_completed": (0, 0, 1),
    "keep_failed": (0, 0, 1),
}
OPTIONS = {
    "content_type": ("application/json",),
    "headers": ({"anvilmq-expendable": "1"},),
    "labels": ({"tenant": "x"},),
    "priority": (1, 200),
    "delay_ms": (1_000,),
    "lifo": (True,),
    "expires_after_ms": (2_000,),
}
CONCURRENCY = {
    "limit": (2, 3),
    "key": ("x", "$(run.date)", "$(params.build.sizes.0)"),
    "name": ("shared",),
    "timeout_ms": (4_000, 30_000),
}
PARAMETERS = (
    {"name": "build", "type": "PARAMETER_TYPE_OBJECT", "default_json": '{"sizes": [1]}'},
    {"name": "size", "type": "PARAMETER_TYPE_INTEGER", "default_json": "1"},
)
"""Every run that starts has the same number in both, so a job can check a field against a whole
parameter.
"""
SIZES = b'{"field": "$(params.build.sizes.0)", "whole": "$(params.size)"}'
VALUES = ("", "", '{"build": {"sizes": [2]}, "size": 2}')
DEDUPLICATION = (
    {"mode": 1},
    {"mode": 2, "ttl_ms": 2_000},
    {"mode": 3, "ttl_ms": 2_000},
    {"mode": 4},
    {"mode": 4},
)


class Specs:
    """A source of random values. Each seed turns off about 30% of the features, so that the others
    meet more often.
    """

    def __init__(self, seed, clock):
        self.rng, self.clock = random.Random(seed), clock
        self._enabled = {}

    def pick(self, *choices):
        return self.rng.choice(choices)

    def flip(self, probability=0.3):
        return self.rng.random() < probability

    def use(self, feature, probability=1.0):
        if feature not in self._enabled:
            self._enabled[feature] = self.flip(0.7)
        return self._enabled[feature] and self.flip(probability)

    def some(self, table, probability):
        return {
            name: self.pick(*values)
            for name, values in table.items()
            if self.use(name, probability)
        }

    def queue(self):
        return self.pick("a", *QUEUES)

    def job(self, key_probability=0.03):
        job = {
            "queue": self.queue(),
            "name": "job",
            "data": b"{}",
            "policy": self.some(POLICY, 0.2),
        }
        job |= self.some(OPTIONS, 0.08) | self.some({"group_id": GROUPS}, 0.3)
        if job.keys() & {"group_id", "delay_ms"}:
            job.pop("lifo", None)
        if self.use("idempotency_key", key_probability):
            job |= {"idempotency_key": self.pick(*KEYS), "idempotency_mode": self.pick(1, 2)}
            job |= self.some({"call_digest": (b"a" * 32, b"b" * 32)}, 0.5)
        return job

    def single_job(self):
        """Return a job that can also have the options that flows do not allow."""
        now, job = self.clock.wall_ms(), self.job(0.2)
        options = {
            "custom_id": KEYS,
            "run_at_ms": (now + 1_500,),
            "expires_at_ms": (now + 3_000,),
            "history": ({"attempts": 1, "failure": {"message": "imported"}},),
        }
        if "idempotency_key" in job:
            job |= self.some({"match_key_only": (True,)}, 0.3)
        if "group_id" in job:
            job |= self.some({"order_key": (now - 5_000, now + 500)}, 0.3)
        if self.use("deduplication", 0.3):
            return job | {"deduplication": {"id": self.pick(*KEYS), **self.pick(*DEDUPLICATION)}}
        return job | self.some(options, 0.1)

    def tree(self, depth=2):
        keys = range(self.rng.randrange(depth + 1))
        children = [
            self.tree(depth - 1) | {"key": str(key), "on_failure": self.pick(1, 2, 3, 4)}
            for key in keys
        ]
        return {"job": self.job(), "children": children}

    def graph(self, templates=TEMPLATES, data=b"{}"):
        steps = [{"name": "approve", "signal": {"timeout_ms": self.pick(0, 0, 4_000)}}] * self.use(
            "approvals", 0.4
        )
        for index in range(self.pick(1, 2, 2, 3)):
            step = self._step(templates, data) | self.some({"optional": (True,)}, 0.3)
            step["depends_on"] = earlier = [other["name"] for other in steps if self.flip(0.6)]
            if earlier:
                when = {
                    "value_json": json.dumps(f"$(steps.{earlier[0]}.state)"),
                    "in_json": ['"completed"'],
                }
                bound = {
                    "value_json": json.dumps(f"$(steps.{earlier[0]}.result?)"),
                    "greater_than_json": "0",
                }
                step |= self.some(
                    {
                        "run_if": (2, 3),
                        "when": (when, {"all": [when, bound]}, {"any": [when, bound]}),
                    },
                    0.12,
                )
            if earlier and "template" in step and self.use("null defaults", 0.5):
                step["template"]["parameters_json"] = json.dumps(
                    {"build": f"$(steps.{earlier[0]}.result?.absent)"}
                )
            repeats = "run_if" in step or any(name.startswith(REPEATABLE) for name in earlier)
            # An optional step can be cancelled before its dependencies fail, and a retry of those
            # restarts all that follow.
            repeats |= any(
                other["name"] in earlier and other.get("optional") and other["depends_on"]
                for other in steps
            )
            steps.append(step | {"name": f"{REPEATABLE if repeats else 'step'}{index}"})
        graph = {"steps": steps, **self.some({"timeout_ms": (3_000, 20_000)}, 0.25)}
        graph |= self.some(
            {"result_json": (json.dumps([f"$(steps.{steps[0]['name']}.result)"]),)}, 0.2
        )
        if self.use("finally", 0.4):
            graph["finally_steps"] = [self._step(templates, data) | {"name": REPEATABLE}]
            graph["finally_timeout_ms"] = self.pick(0, 4_000, 4_000)
        return {
            "graph": graph
            | self.some({"policy": ({"retain_completed_ms": 0}, {"retain_failed_ms": 0})}, 0.2)
        }

    def _step(self, templates, data):
        if templates and self.use("nesting", 0.3):
            values = self.pick(*VALUES, '{"build": null, "size": null}', '{"build": {}}')
            step = {"template": {"name": self.pick(*templates), "parameters_json": values}}
        else:
            step = {"job": self.job(0) | {"data": data}}
        if self.use("loops", 0.15):
            step |= {
                "for_each_json": "[1, 2]",
                **self.some({"parallelism": (1,), "max_failures": (0, 1)}, 0.4),
            }
        return step

    def flow(self):
        return self.graph() if self.use("graphs", 0.7) else self.tree()

    def template(self, name):
        root = (
            self.tree()
            if self.flip(0.15)
            else self.graph(TEMPLATES[: TEMPLATES.index(name)], SIZES)
        )
        pinned = {"update_policy": 2, "version": self.pick("", "1", "1", "2")}
        template = {"name": name, "root": root, "parameters": PARAMETERS, **self.pick({}, pinned)}
        if "graph" in root and self.use("run limits", 0.8):
            template["concurrency"] = self.some(CONCURRENCY, 0.3)
        return template

    def scheduler(self):
        job = {"job": self.job(0), "latest_waits": self.flip()}
        history = self.some({"history": ({"completed": 1, "failed": 1},)}, 0.3)
        spec = self.pick(job, *({"flow": {"template": name, **history}} for name in TEMPLATES))
        spec |= {
            "schedule": {"every_ms": 4_000, "limit": 3},
            "concurrency_policy": self.pick(1, 2, 3, 3, 4),
        }
        name = self.pick(*KEYS)
        # Waiting only for an earlier name cannot form a cycle.
        if name != KEYS[0] and self.use("after", 0.2):
            spec["after"] = [{"scheduler": KEYS[0], "latest_only": self.flip()}]
        return {"name": name, "spec": spec}

    def queue_config(self):
        rate = {"max": 2, "window_ms": 2_000}
        config = {
            "max_active": (0, 2),
            "rate_limit": (rate, rate | {"strict": True}),
            "group_concurrency": (1, 3),
            "group_rate_limit": (rate,),
            "on_group_failure": (1, 2),
            "ordering_delay_ms": (0, 1_000),
            "defaults": ({"retain_completed_ms": 0}, {"retain_failed_ms": 1_000}),
            "max_completed": (1,),
            "max_failed": (1,),
            "max_jobs": (0, 12),
        }
        dead_letters = {
            "dead_letter_queue": "c",
            "dead_letter_job": "dead",
            "dead_letter_expired": self.flip(),
        }
        return self.some(config, 0.2) | (dead_letters if self.use("dead_letters", 0.4) else {})
