"""A ready Broker on a bound volume, with the parts of Kubernetes that a restore depends on."""

import json

from anvilmq_operator import conditions
from anvilmq_operator.controllers.slow_calls import SlowCalls
from anvilmq_operator.model import broker_key
from anvilmq_proto.v1 import system_service_pb2 as pb
from tests.unit.operator_.harness import NAMESPACE

IMAGE = "registry.test/broker:1"
BACKUP = {"claimName": "anvilmq-backups"}
POD = "anvilmq-restore"
CLAIM = "data-anvilmq-0"


class Cluster:
    def __init__(self, harness):
        self.harness = harness
        self.api = harness.api
        self.responses = harness.link.responses
        self.responses["GetStorageInfo"] = pb.GetStorageInfoResponse()
        self.responses["ListBackups"] = pb.ListBackupsResponse()
        self.responses["VerifyBackup"] = pb.VerifyBackupResponse()
        self.responses["CreateBackup"] = pb.CreateBackupResponse(path="new.db")
        self.serve("first")

    async def start(self, **spec):
        claim = {
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "10Gi"}},
            "volumeName": "pv",
        }
        self.api.put(
            "PersistentVolumeClaim",
            {"metadata": {"name": CLAIM}, "spec": claim, "status": {"phase": "Bound"}},
        )
        self.api.put("Broker", {"metadata": {"name": "default"}, "spec": {"backup": BACKUP} | spec})
        await self.harness.broker_ready()
        return self

    def serve(self, store_id, backup=None, **fields):
        """Choose the database that the broker reports."""
        if backup:
            fields["restore_origin"] = pb.RestoreOrigin(
                restored_at_ms=7_200_000, backup=backup, backup_at_ms=0
            )
        info = pb.GetServerInfoResponse(version="1", store_id=store_id, **fields)
        self.responses["GetServerInfo"] = info

    @property
    def broker(self):
        return self.api.get("Broker", "default")

    @property
    def restore(self):
        return self.broker["status"].get("restore", {})

    @property
    def replicas(self):
        return self.api.get("StatefulSet", "anvilmq")["spec"]["replicas"]

    @property
    def image(self):
        return self.api.get("StatefulSet", "anvilmq")["spec"]["template"]["spec"]["containers"][0][
            "image"
        ]

    def annotate(self, name, value):
        self.broker["metadata"].setdefault("annotations", {})[f"anvilmq.io/{name}"] = value

    def request(self, **fields):
        request = {
            "id": "r1",
            "brokerUid": self.broker["metadata"]["uid"],
            "previousId": "",
            "backup": "a.db",
            "image": IMAGE,
            "hold": False,
            "time": conditions.rfc3339(self.harness.clock.wall_ms()),
        }
        self.annotate("restore", json.dumps(request | fields))

    async def step(self):
        """Reconcile the Broker, and let its StatefulSet follow. Return the Broker's status."""
        status = await self.harness.broker_status()
        self.harness.pod_ready()
        return status

    async def until(self, phase):
        for _ in range(6):
            if self.restore.get("phase") == phase:
                return
            await self.step()
        raise AssertionError(f"the restore did not reach {phase}: {self.restore}")

    def end_pod(self, code, message=""):
        state = {"terminated": {"exitCode": code, "message": message}}
        phase = "Failed" if code else "Succeeded"
        self.api.get("Pod", POD)["status"] = {
            "phase": phase,
            "containerStatuses": [{"name": "restore", "state": state}],
        }

    def created_pods(self):
        calls = [str(call) for call in self.api.calls if not call.is_dry_run]
        return calls.count(f"PATCH Pod/{POD}")

    async def reconcile_in_new_operator(self):
        """Reconcile once without any call that an earlier reconciliation has started."""
        ctx = self.harness.ctx
        ctx.slow_calls = SlowCalls(ctx.brokers, ctx.queue.add)
        await self.harness.work(broker_key(NAMESPACE))
