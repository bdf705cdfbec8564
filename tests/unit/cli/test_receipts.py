"""Inspecting and releasing idempotency keys."""

from tests.support.rules import rule


@rule("2.2")
def test_list_filters_by_name_and_prefix(shell, broker):
    job_id = broker.add(
        idempotency_key="order-7", idempotency_mode="IDEMPOTENCY_MODE_RELEASE_ON_FINISH"
    )
    broker.add(idempotency_key="user-1")
    broker.add(name="other", idempotency_key="order-8")
    assert shell.run("receipt list mail --name send --prefix order-").lines == [
        "NAME KEY JOB STATE MODE AGE",
        f"send order-7 {job_id} waiting release-on-finish 0ms",
    ]
    assert shell.run("receipt list mail -o name").lines == ["order-8", "order-7", "user-1"]


def test_get_shows_a_receipt_that_outlived_its_job(shell, broker):
    assert shell.run("receipt get mail send k").code == 3
    job_id = broker.add(idempotency_key="k", policy={"receipt_ttl_ms": 60_000})
    shell.run("job rm", job_id)
    assert {"Job state: removed", "Expires: 2030-03-17T17:47:40.000Z (in 1m)"} <= set(
        shell.run("receipt get mail send k").lines
    )


@rule("2.2")
def test_release_requires_the_id_of_the_holder(shell, broker):
    holder, other = broker.add(idempotency_key="k"), broker.add()
    release = "receipt release mail send k"
    assert shell.run(release).code == 2
    assert shell.run(release, "--job-id", other) == (
        4,
        "",
        f"error: cannot release k: it is held by job {holder}\n",
    )
    assert shell.run(release, "--job-id", holder).code == 0
    assert shell.run(release, "--job-id", holder) == (
        4,
        "",
        "error: cannot release k: it is not in use\n",
    )


def test_rm_succeeds_whether_or_not_the_key_is_in_use(shell, broker):
    job_id = broker.add(idempotency_key="k")
    assert shell.run("receipt rm mail send k") == (0, "", f"released k from job {job_id}\n")
    assert shell.run("receipt rm mail send k") == (0, "", "k is not in use\n")
