"""Random nested and looping templates with random stubs. Each request names its sending job."""

import random
import re

from tests.support.manifests import template

_NAMES = ("load", "index", "deploy", "deploy-eu", "a1", "check")
_PARAMETERS = [{"name": "at", "default": ""}]


class Pipeline:
    """Three levels of templates, whose names also occur in their steps' names.

    Attributes:
        name: The outermost template.
        jobs: The path of each job in a run of it, and the paths within each nested template around
            that job.
    """

    def __init__(self, seed, recorder):
        self._random = random.Random(seed)
        self._recorder = recorder
        self._steps = {}
        inner = None
        for prefix in ("check", "load", "deploy"):
            self.name = f"{prefix}-t{seed}"
            names = self._random.sample(_NAMES, 2 if inner is None else 3)
            nested = [inner, *(self._random.choice([inner, None, None]) for _ in names[1:])]
            self._steps[self.name] = [self._step(*pair) for pair in zip(names, nested, strict=True)]
            inner = self.name
        self.manifests = [
            template(*steps, name=name, params=_PARAMETERS) for name, steps in self._steps.items()
        ]
        self.jobs = dict(self._jobs(self.name))

    def pattern(self):
        """Return a name or a pattern, which may match no step."""
        choose = self._random.choice
        path = choose(sorted(self.jobs))
        name = choose([path, *self.jobs[path]])
        return choose(
            [
                name,
                without_indexes(name),
                re.sub(r"\.\d", choose([".*", ".?", ".[!0]", ".??*"]), name),
                f"{name[:4]}*",
                f"*{choose('dex1')}*",
                f"*.{without_indexes(name).rpartition('.')[2]}",
            ]
        )

    def _step(self, name, nested):
        loop = self._random.choice([{}, {"forEach": [0, 1]}])
        at = f"$(params.at){name}" + (".$(item)" if loop else "")
        if nested is None:
            return self._recorder.step(name, job={"data": {"at": at}}, **loop)
        return {"name": name, "template": {"name": nested, "params": {"at": f"{at}."}}, **loop}

    def _jobs(self, name):
        for step in self._steps[name]:
            for key in [f"{step['name']}.{item}" for item in step.get("forEach", ())] or [
                step["name"]
            ]:
                if "job" in step:
                    yield key, []
                    continue
                for path, inner_paths in self._jobs(step["template"]["name"]):
                    yield f"{key}.{path}", [path, *inner_paths]


def without_indexes(path):
    return re.sub(r"\.\d+", "", path)


def listed(err, title):
    """Return the steps that a command has listed under a title before the run."""
    match = re.search(rf"(?m)^{re.escape(title)}: (.*)$", err)
    return set(match[1].split(", ")) if match else set()


def check_report(pipeline, err, place, sent):
    """Check the steps that a command has listed as stubbed and as real against the jobs that `sent`
    a request.
    """
    stubbed, partly, real = (
        listed(err, title + place) for title in ("stubbed", "stubbed for some items", "real")
    )
    assert stubbed | partly | real == set(map(without_indexes, pipeline.jobs))
    assert {path for path in sent if without_indexes(path) in stubbed} == set()
    assert {path for path in pipeline.jobs if without_indexes(path) in real} <= sent


def started_as_stubs(err):
    return set(re.findall(r"(?m)^(\S+) +\| starting \(stubbed\)$", err))
