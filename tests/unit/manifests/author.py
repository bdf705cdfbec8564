"""Plays the author of a manifest, who reads its warning and applies the remedy."""

import json

from anvilmq import errors, testing
from anvilmq_local import bundle
from anvilmq_manifests.specs import ManifestError
from tests.support.manifests import env, step, template, write

AWKWARD = 'it\'s "$50" `date` $(V) $$\nsecond  line'
WHO = [{"name": "who", "default": AWKWARD}]
VOLUME = {"size": "1Gi"}


def reading(name, value, **fields):
    """Return a step whose variable V has this value."""
    return step(name, main={"env": env(V=value)}, **fields)


def greeting(value, **spec):
    return template(reading("say", value), params=WHO, result="$(params.who)", **spec)


def replaced(manifests, old, new):
    """Return manifests after replacing a text in their JSON form, which must have it."""
    text = json.dumps(manifests)
    assert old in text
    return json.loads(text.replace(old, new))


class Author:
    """Reads the warning of some manifests, and runs their corrected version."""

    def __init__(self, directory):
        self.directory = directory

    def warnings(self, *manifests):
        loaded = bundle.load([write(self.directory, *manifests)])
        return list(loaded.warnings(loaded.of("FlowTemplate", "JobScheduler", "WorkerPool")))

    def reads(self, remedy, *manifests):
        """Check the remedy in the only warning, or in the rejection of a reference."""
        try:
            (message,) = self.warnings(*manifests)
        except ManifestError as error:
            message = str(error)
            if "stays as text" not in message:
                raise
        assert remedy in message

    async def run(self, *manifests, failing=(), result="done", scheduler=None):
        """Return the calls of the stubs by step, in order. Any warning fails the test."""
        async with testing.env(manifests=[write(self.directory, *manifests)]) as environment:
            stubs = [environment.stub("*", result=result)]
            stubs += [environment.stub(name, error="broken") for name in failing]
            if scheduler is None:
                handle = await environment.app.run_template("pipeline")
            else:
                handle = await environment.app.trigger(scheduler)
            try:
                await handle.result()
            except errors.JobFailed:
                assert failing
        return {call.step: call for stub in stubs for call in stub.calls}
