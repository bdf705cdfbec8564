"""The protobuf modules of the broker's API, each of which is imported on first use.

`--help` loads every command's module but needs no protobuf, and a command needs only a few of these
modules. Use them inside functions, as in `pb.job.GetJobRequest(job_id=...)`.
"""

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = [
    "event",
    "flow",
    "job",
    "queue",
    "receipt",
    "scheduler",
    "system",
    "template",
    "types",
    "worker",
]

if TYPE_CHECKING:
    from anvilmq_proto.v1 import event_service_pb2 as event
    from anvilmq_proto.v1 import flow_service_pb2 as flow
    from anvilmq_proto.v1 import flow_template_service_pb2 as template
    from anvilmq_proto.v1 import job_service_pb2 as job
    from anvilmq_proto.v1 import queue_service_pb2 as queue
    from anvilmq_proto.v1 import receipt_service_pb2 as receipt
    from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler
    from anvilmq_proto.v1 import system_service_pb2 as system
    from anvilmq_proto.v1 import types_pb2 as types
    from anvilmq_proto.v1 import worker_service_pb2 as worker
else:

    def __getattr__(name):
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        irregular = {"template": "flow_template_service_pb2", "types": "types_pb2"}
        file_name = irregular.get(name, f"{name}_service_pb2")
        module = import_module(f"anvilmq_proto.v1.{file_name}")
        globals()[name] = module
        return module
