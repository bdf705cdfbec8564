"""The API server accepts the output of `anvilmq import cronjobs`."""

from tests.e2e.kubernetes.api.imported import import_samples


def test_imported_resources_match_the_crds(shared):
    def accepted(*options):
        manifests = import_samples(shared.namespace, *options)
        return shared(
            "apply",
            "--dry-run=server",
            "--validate=strict",
            "-o",
            "name",
            "-f",
            "-",
            stdin=manifests,
        ).split()

    assert accepted() == ["jobscheduler.anvilmq.io/clean.up", "jobscheduler.anvilmq.io/export"]
    assert accepted("--pool=cronjobs") == [
        "workerpool.anvilmq.io/cronjobs",
        "queue.anvilmq.io/cronjob-clean.up",
        "jobscheduler.anvilmq.io/clean.up",
        "queue.anvilmq.io/cronjob-export",
        "jobscheduler.anvilmq.io/export",
    ]
