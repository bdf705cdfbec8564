"""Builds mostly valid requests for any RPC from its descriptor, mixing two teams' names and IDs."""

from google.protobuf.descriptor import FieldDescriptor

USUAL_FIELDS = {
    "queue", "queues", "confirm", "name", "job", "jobs", "job_id", "flow_id", "flow_ids", "lease_token", "filter", "root",
    "roots", "template", "scheduler", "spec", "schedule", "every_ms", "worker", "worker_id", "max_jobs", "settlements",
    "outcome", "leases", "lines", "line", "progress_json", "data", "key", "type", "config", "pools", "id", "duration_ms",
    "deduplication_id", "max", "window_ms", "topic",
}  # fmt: skip
"""Fields that most valid requests need. Every other field is set occasionally."""
USUAL_AT_TOP_LEVEL = {"idempotency_key", "group_id", "children", "states", "run_key", "claim_id"}
ABOUT_DEFINITIONS = ("Scheduler", "Template", "Definition", "Ticks", "Repair")
"""A message with one of these words in its name has a definition's name in its field `name`."""
PROBABILITIES = {
    "AddFlowMergeRequest.lease": 0.5,
    "BroadcastRequest.messages": 1,
    "CleanQueueRequest.group_id": 0.1,
    "DecideApprovalRequest.approve_json": 0.9,
    "DecideApprovalRequest.reject_reason": 0.5,
    "DecideApprovalRequest.step": 0.7,
    "JobFilter.flow_id": 0.1,
    "JobFilter.queue": 0.6,
    "JobFilter.scheduler": 0.1,
    "JobFilter.states": 0.5,
    "KeyTarget.idempotency_key": 1,
    "ReleaseDefinitionRequest.owner": 1,
    "SchedulerSpec.flow": 0.5,
    "WatchEventsRequest.flow_id": 0.2,
    "WatchEventsRequest.job_id": 0.2,
    "WatchEventsRequest.queues": 0.4,
    "WatchEventsRequest.scheduler": 0.2,
}


class Requests:
    """Generates requests for a client that knows all of another team's names and IDs, but not its
    lease tokens.
    """

    def __init__(self, rng, own, other):
        self._rng = rng
        self._own = own
        self._other = other

    def fields(self, descriptor):
        """Return the fields of a random message."""
        if descriptor.name == "Owner":
            return self._team().owner
        fields = {}
        for field in descriptor.fields:
            is_map = field.message_type and field.message_type.GetOptions().map_entry
            if is_map or self._rng.random() >= _probability(field):
                continue
            for alternative in field.containing_oneof.fields if field.containing_oneof else ():
                fields.pop(alternative.name, None)
            count = self._rng.choice([1, 1, 1, 2])
            fields[field.name] = (
                [self._value(field) for _ in range(count)]
                if field.is_repeated
                else self._value(field)
            )
        if "lease_token" in fields and self._rng.random() < 0.5:
            fields |= self._rng.choice(self._own.leases)
        return fields

    def _team(self):
        return self._other if self._rng.random() < 0.4 else self._own

    def _value(self, field):
        match field.type:
            case FieldDescriptor.TYPE_MESSAGE:
                return self.fields(field.message_type)
            case FieldDescriptor.TYPE_ENUM:
                return self._rng.choice(field.enum_type.values[1:]).number
            case FieldDescriptor.TYPE_STRING:
                return self._rng.choice(self._strings(field, self._team()))
            case FieldDescriptor.TYPE_BYTES:
                return b"{}"
            case FieldDescriptor.TYPE_BOOL:
                return True
        return 1_000 if field.name.endswith("_ms") else 1

    def _strings(self, field, team):
        name, message = field.name, field.containing_type.name
        if name in ("queue", "queues", "confirm", "name_prefix"):
            return [team.name]
        if name.endswith(("job_id", "flow_id", "flow_ids")):
            return team.job_ids
        if name == "lease_token":
            return [lease["lease_token"] for lease in self._own.leases]
        names_definition = name == "name" and any(kind in message for kind in ABOUT_DEFINITIONS)
        if names_definition or name in ("template", "flow_template", "scheduler"):
            return [*team.definitions, team.name]
        if name == "worker_id":
            return [team.name, "shared"]
        return ["{}" if name.endswith("_json") else "shared"]


def _probability(field):
    message = field.containing_type.name
    if (override := PROBABILITIES.get(f"{message}.{field.name}")) is not None:
        return override
    if field.name == "wait_ms":
        # The clock does not move during a call.
        return 0
    if message.startswith("List") and field.name != "filter":
        return 0.05 if field.name == "page_token" else 0.5
    if field.name in USUAL_FIELDS or (
        message.endswith("Request") and field.name in USUAL_AT_TOP_LEVEL
    ):
        return 0.95
    if field.name == "owner" or field.type == FieldDescriptor.TYPE_BOOL:
        return 0.3
    return 0.5 if field.name == "view" or message == "WorkRequest" else 0.05
