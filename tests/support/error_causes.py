"""Checks that the broker groups real exceptions by their cause."""

from anvilmq import Anvil, testing


def assert_one_group_per_cause(causes):
    """Run each cause as three jobs. A cause is a function that raises, and takes a value that
    differs between jobs.
    """
    app = Anvil()
    jobs = [app.job(queue="q", name=name, max_attempts=1)(cause) for name, cause in causes.items()]
    with testing.env_sync(app) as env:
        for job in jobs:
            for slug in ("mug", "red-lamp", "oak_desk_7"):
                job.add_sync(slug)
        env.run_until_idle()
        groups = app.queue("q").error_groups_sync()
    patterns = "\n".join(group.pattern for group in groups)
    assert sorted((group.names, group.failed) for group in groups) == [
        ((name,), 3) for name in sorted(causes)
    ], patterns
