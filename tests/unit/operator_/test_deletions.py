"""The runner remembers when the deletion of a pod began."""

from anvilmq_operator import conditions
from anvilmq_operator.plan.pods import deletion_start_ms
from anvilmq_operator.runner import deletions


def corrected(memory, uid, *, deadline_s, grace_s):
    metadata = {
        "uid": uid,
        "deletionTimestamp": conditions.rfc3339(deadline_s * 1_000),
        "deletionGracePeriodSeconds": grace_s,
    }
    pod = {"metadata": metadata}
    memory.correct(pod)
    return pod


def test_second_deletion_keeps_the_start_of_the_first_and_its_own_deadline():
    memory = deletions.Deletions()
    corrected(memory, "a", deadline_s=130, grace_s=30)
    pod = corrected(memory, "a", deadline_s=102, grace_s=0)
    assert deletion_start_ms(pod) == 100_000
    assert conditions.parse_ms(pod["metadata"]["deletionTimestamp"]) == 102_000


def test_pod_that_was_seen_least_recently_is_forgotten(monkeypatch):
    monkeypatch.setattr(deletions, "_MAX_PODS", 2)
    memory = deletions.Deletions()
    for uid in ("a", "b", "a", "c"):
        corrected(memory, uid, deadline_s=130, grace_s=30)
    assert deletion_start_ms(corrected(memory, "a", deadline_s=102, grace_s=0)) == 100_000
    assert deletion_start_ms(corrected(memory, "b", deadline_s=102, grace_s=0)) == 102_000
