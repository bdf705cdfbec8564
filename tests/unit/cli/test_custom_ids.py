"""Custom IDs and strict rate limits on the command line and in manifests."""

QUEUE = """
apiVersion: anvilmq.io/v1alpha1
kind: Queue
metadata: {name: mail}
spec:
  rateLimit: {max: 5, windowSeconds: 60, strict: true}
"""
TEMPLATE = """
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: ship}
spec:
  params: [{name: order}]
  nodes: [{name: root, job: {queue: orders, name: ship, customId: order-$(params.order)}}]
"""


def test_repeated_custom_id_returns_the_first_job(shell, broker):
    first, second = (shell.run(f"add mail send --custom-id a -d {data}") for data in (1, 2))
    assert (second.code, second.out) == (0, first.out)
    assert "already exists with this custom ID" in second.err
    shell.run("add mail send --custom-id ab")
    assert shell.run("job list --custom-id a -o name").out == first.out
    assert "Custom ID" in shell.run(f"job get {first.out.strip()}").out
    assert "--custom-id" in shell.run(f"add mail send --custom-id {'x' * 256}").err


def test_strict_rate_limit_is_set_by_a_flag_or_a_manifest(shell, broker):
    assert shell.run("queue apply -", stdin=QUEUE).code == 0
    assert "5/1m,strict" in shell.run("queue get mail").out
    assert shell.run("queue set mail --rate-limit 7/s,strict").code == 0
    assert "7/1s,strict" in shell.run("queue get mail").out
    assert shell.run("queue set mail --group-rate-limit 7/s,strict").code == 0


def test_template_manifest_sets_a_custom_id(shell, broker):
    assert shell.run("flow template apply -", stdin=TEMPLATE).code == 0
    assert shell.run("flow run ship -p order=7").code == 0
    assert [job.custom_id for job in broker.jobs()] == ["order-7"]
