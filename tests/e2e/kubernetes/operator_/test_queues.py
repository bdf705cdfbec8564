"""Reconciliation of Queues."""

from anvilmq_proto.v1 import queue_service_pb2 as pb
from tests.e2e.kubernetes.operator_ import rpc
from tests.e2e.kubernetes.operator_.process import mark_broker_ready
from tests.e2e.kubernetes.resources import queue
from tests.e2e.kubernetes.waiting import wait_until

QUEUE = "queue/example"


def test_settings_follow_the_resource_and_a_manual_pause_is_kept(kubectl, operator, broker):
    def config():
        return rpc.call(broker, "get_queue", pb.GetQueueRequest(queue="Mail_EU")).queue.config

    kubectl.apply(queue(queueName="Mail_EU", maxActive=3, deletionPolicy="Delete"))
    mark_broker_ready(kubectl)
    kubectl.wait_for_reason(QUEUE, "Applied")
    assert config().max_active == 3

    rpc.call(broker, "pause_queue", pb.PauseQueueRequest(queue="Mail_EU"))
    kubectl.patch(QUEUE, {"spec": {"maxActive": 5}})
    wait_until(lambda: config().max_active == 5, "the broker has the new limit")
    kubectl("delete", QUEUE)
    wait_until(lambda: config().max_active == 0, "the queue has its default settings")
    assert config().paused
