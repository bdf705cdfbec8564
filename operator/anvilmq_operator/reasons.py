"""Condition types and their allowed reasons."""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final


class Condition(StrEnum):
    """Types of conditions."""

    READY = "Ready"
    SUCCEEDED = "Succeeded"
    RECONCILING = "Reconciling"
    STALLED = "Stalled"
    SUSPENDED = "Suspended"
    RUNS_HEALTHY = "RunsHealthy"
    OVERDUE = "Overdue"
    DATABASE_AVAILABLE = "DatabaseAvailable"
    REACHABLE = "Reachable"
    UP_TO_DATE = "UpToDate"
    DATA_INTACT = "DataIntact"


class Status(StrEnum):
    """Status of a condition."""

    TRUE = "True"
    FALSE = "False"
    UNKNOWN = "Unknown"


class Reason(StrEnum):
    """Machine-readable reason for a condition's status."""

    # Broker: Ready
    AVAILABLE = "Available"
    NO_RESOURCES = "NoResources"
    PROVISIONING = "Provisioning"
    POD_NOT_READY = "PodNotReady"
    NODE_NOT_READY = "NodeNotReady"
    SUSPENDED = "Suspended"
    MIGRATING = "Migrating"
    RESTORING = "Restoring"
    # Broker: DataIntact
    UNCHANGED = "Unchanged"
    RESTORED = "Restored"
    DATABASE_REPLACED = "DatabaseReplaced"
    BACKUP_NOT_RESTORED = "BackupNotRestored"
    VOLUME_DELETING = "VolumeDeleting"
    # Broker: DatabaseAvailable
    CONNECTED = "Connected"
    NOT_CONNECTED = "NotConnected"
    SECRET_MISSING = "SecretMissing"
    DATABASE_UNREACHABLE = "DatabaseUnreachable"
    # Broker: Reachable
    RESPONDING = "Responding"
    UNREACHABLE = "Unreachable"
    NOT_SERVING = "NotServing"
    # Broker: UpToDate
    CURRENT = "Current"
    PINNED = "Pinned"
    AWAITING_TURN = "AwaitingTurn"
    BACKING_UP = "BackingUp"
    UPGRADING = "Upgrading"
    UPGRADE_FAILED = "UpgradeFailed"
    UPGRADE_STOPPED = "UpgradeStopped"
    DATABASE_TOO_NEW = "DatabaseTooNew"
    # JobScheduler, FlowTemplate and Queue: Ready
    APPLIED = "Applied"
    COMPLETED = "Completed"
    BROKER_MISSING = "BrokerMissing"
    BROKER_REQUIRED = "BrokerRequired"
    BROKER_NOT_READY = "BrokerNotReady"
    BROKER_SUSPENDED = "BrokerSuspended"
    BROKER_DENIED = "BrokerDenied"
    BROKER_UPGRADING = "BrokerUpgrading"
    TEMPLATE_NOT_READY = "TemplateNotReady"
    TEMPLATE_IN_USE = "TemplateInUse"
    DEPENDENCY_CYCLE = "DependencyCycle"
    # FlowRun: Succeeded
    SUCCEEDED = "Succeeded"
    FAILED = "Failed"
    CANCELLED = "Cancelled"
    INVALID_PARAMETERS = "InvalidParameters"
    FLOW_NOT_FOUND = "FlowNotFound"
    SUBMISSION_UNKNOWN = "SubmissionUnknown"
    VERSION_NOT_APPLIED = "VersionNotApplied"
    INVALID_RECREATE_POLICY = "InvalidRecreatePolicy"
    RECREATE_POLICY_REQUIRED = "RecreatePolicyRequired"
    EARLIER_RUN_UNKNOWN = "EarlierRunUnknown"
    PENDING = "Pending"
    RUNNING = "Running"
    # JobScheduler: RunsHealthy
    RUN_SUCCEEDED = "RunSucceeded"
    RUN_FAILED = "RunFailed"
    RUN_CANCELLED = "RunCancelled"
    POD_REFUSED = "PodRefused"
    CRON_JOB_ACTIVE = "CronJobActive"
    NO_WORKER = "NoWorker"
    NO_HANDLER = "NoHandler"
    RUN_BLOCKED = "RunBlocked"
    AWAITING_SLOT = "AwaitingSlot"
    AWAITING_INPUT = "AwaitingInput"
    NO_RESULT = "NoResult"
    # JobScheduler: Overdue
    OVERDUE = "Overdue"
    ON_TIME = "OnTime"
    # WorkerPool: Ready
    IDLE = "Idle"
    STARTING = "Starting"
    WORKER_FAILED = "WorkerFailed"
    # Reconciling
    PROGRESSING = "Progressing"
    ROLLING_OUT = "RollingOut"
    RETRYING = "Retrying"
    RESIZING = "Resizing"
    DELETING = "Deleting"
    DONE = "Done"
    PAUSED = "Paused"
    DEADLINE_EXCEEDED = "DeadlineExceeded"
    # Stalled
    INVALID_SCHEDULE = "InvalidSchedule"
    UNKNOWN_TIME_ZONE = "UnknownTimeZone"
    INVALID_SPEC = "InvalidSpec"
    INVALID_TEMPLATE = "InvalidTemplate"
    FLOW_TOO_DEEP = "FlowTooDeep"
    FLOW_TOO_LARGE = "FlowTooLarge"
    PAYLOAD_TOO_LARGE = "PayloadTooLarge"
    NAME_CONFLICT = "NameConflict"
    STORAGE_CLASS_MISMATCH = "StorageClassMismatch"
    EXPANSION_REFUSED = "ExpansionRefused"
    DOWNGRADE_REFUSED = "DowngradeRefused"
    BROKER_TOO_OLD = "BrokerTooOld"
    DATABASE_AUTH_FAILED = "DatabaseAuthFailed"
    DATABASE_UNUSABLE = "DatabaseUnusable"
    MIGRATION_REQUIRED = "MigrationRequired"
    MIGRATION_FAILED = "MigrationFailed"
    REQUEST_DENIED = "RequestDenied"
    TOKENS_INVALID = "TokensInvalid"
    HANDLERS_DISABLED = "HandlersDisabled"
    OK = "OK"
    # Suspended
    SPEC_SUSPENDED = "SpecSuspended"
    ACTIVE = "Active"


NEEDS_NEWER_BROKER: Final = frozenset({Reason.BROKER_TOO_OLD, Reason.BROKER_UPGRADING})
"""Reasons which mean that a resource is waiting for a newer broker."""

STALLED: Final = frozenset(
    {
        Reason.INVALID_SCHEDULE,
        Reason.UNKNOWN_TIME_ZONE,
        Reason.INVALID_SPEC,
        Reason.INVALID_TEMPLATE,
        Reason.FLOW_TOO_DEEP,
        Reason.FLOW_TOO_LARGE,
        Reason.PAYLOAD_TOO_LARGE,
        Reason.NAME_CONFLICT,
        Reason.STORAGE_CLASS_MISMATCH,
        Reason.EXPANSION_REFUSED,
        Reason.DOWNGRADE_REFUSED,
        Reason.BROKER_TOO_OLD,
        Reason.DATABASE_AUTH_FAILED,
        Reason.DATABASE_UNUSABLE,
        Reason.MIGRATION_REQUIRED,
        Reason.MIGRATION_FAILED,
        Reason.REQUEST_DENIED,
        Reason.TOKENS_INVALID,
        Reason.HANDLERS_DISABLED,
        Reason.WORKER_FAILED,
    }
)
"""Reasons for Stalled=True. Retrying does not help until the user fixes the problem."""

WAITING: Final = frozenset(
    {
        Reason.BROKER_MISSING,
        Reason.BROKER_REQUIRED,
        Reason.BROKER_NOT_READY,
        Reason.BROKER_SUSPENDED,
        Reason.BROKER_DENIED,
        Reason.BROKER_UPGRADING,
        Reason.TEMPLATE_NOT_READY,
        Reason.DEPENDENCY_CYCLE,
        Reason.CRON_JOB_ACTIVE,
    }
)
"""Reasons that resolve automatically when a dependency becomes available."""

DATABASE_PROBLEMS: Final = frozenset(
    {
        Reason.SECRET_MISSING,
        Reason.DATABASE_UNREACHABLE,
        Reason.DATABASE_AUTH_FAILED,
        Reason.DATABASE_UNUSABLE,
    }
)
"""Reasons for DatabaseAvailable=False."""

POLICY_OBSTACLES: Final = frozenset(
    {Reason.INVALID_RECREATE_POLICY, Reason.RECREATE_POLICY_REQUIRED, Reason.EARLIER_RUN_UNKNOWN}
)
"""Reasons of a new FlowRun whose recreate policy cannot be applied without a user's help."""

UNSUCCESSFUL: Final = frozenset(
    {
        Reason.FAILED,
        Reason.CANCELLED,
        Reason.INVALID_PARAMETERS,
        Reason.FLOW_NOT_FOUND,
        Reason.SUBMISSION_UNKNOWN,
        Reason.VERSION_NOT_APPLIED,
    }
)
"""Reasons of a FlowRun that finished without succeeding."""

_COMMON: Final[Mapping[tuple[Condition, Status], frozenset[Reason]]] = {
    (Condition.RECONCILING, Status.TRUE): frozenset(
        {
            Reason.PROGRESSING,
            Reason.RETRYING,
            Reason.RESIZING,
            Reason.DELETING,
            Reason.ROLLING_OUT,
            Reason.MIGRATING,
            Reason.RESTORING,
        }
    ),
    (Condition.RECONCILING, Status.FALSE): frozenset(
        {Reason.DONE, Reason.PAUSED, Reason.DEADLINE_EXCEEDED}
    ),
    (Condition.STALLED, Status.TRUE): STALLED | {Reason.DEADLINE_EXCEEDED},
    (Condition.STALLED, Status.FALSE): frozenset({Reason.OK}),
    (Condition.SUSPENDED, Status.TRUE): frozenset({Reason.SPEC_SUSPENDED, Reason.BROKER_SUSPENDED}),
    (Condition.SUSPENDED, Status.FALSE): frozenset({Reason.ACTIVE}),
}
_DEFINITION: Final = {
    **_COMMON,
    (Condition.READY, Status.TRUE): frozenset({Reason.APPLIED, Reason.COMPLETED}),
    (Condition.READY, Status.FALSE): WAITING | {Reason.TEMPLATE_IN_USE} | STALLED,
}

TABLE: Final[Mapping[str, Mapping[tuple[Condition, Status], frozenset[Reason]]]] = {
    "Broker": {
        **_COMMON,
        (Condition.READY, Status.TRUE): frozenset({Reason.AVAILABLE, Reason.NO_RESOURCES}),
        (Condition.READY, Status.FALSE): frozenset(
            {
                Reason.PROVISIONING,
                Reason.POD_NOT_READY,
                Reason.NODE_NOT_READY,
                Reason.SUSPENDED,
                Reason.MIGRATING,
                Reason.RESTORING,
            }
        )
        | STALLED,
        (Condition.REACHABLE, Status.TRUE): frozenset({Reason.RESPONDING}),
        (Condition.REACHABLE, Status.FALSE): frozenset({Reason.UNREACHABLE}),
        (Condition.REACHABLE, Status.UNKNOWN): frozenset({Reason.NOT_SERVING}),
        (Condition.DATABASE_AVAILABLE, Status.TRUE): frozenset({Reason.CONNECTED}),
        (Condition.DATABASE_AVAILABLE, Status.FALSE): DATABASE_PROBLEMS,
        (Condition.DATABASE_AVAILABLE, Status.UNKNOWN): frozenset({Reason.NOT_CONNECTED}),
        (Condition.DATA_INTACT, Status.TRUE): frozenset({Reason.UNCHANGED, Reason.RESTORED}),
        (Condition.DATA_INTACT, Status.FALSE): frozenset(
            {Reason.DATABASE_REPLACED, Reason.BACKUP_NOT_RESTORED, Reason.VOLUME_DELETING}
        ),
        (Condition.DATA_INTACT, Status.UNKNOWN): frozenset({Reason.NOT_SERVING}),
        (Condition.UP_TO_DATE, Status.TRUE): frozenset({Reason.CURRENT, Reason.PINNED}),
        (Condition.UP_TO_DATE, Status.FALSE): frozenset(
            {
                Reason.AWAITING_TURN,
                Reason.BACKING_UP,
                Reason.UPGRADING,
                Reason.UPGRADE_FAILED,
                Reason.UPGRADE_STOPPED,
                Reason.DATABASE_TOO_NEW,
            }
        ),
    },
    "JobScheduler": {
        **_DEFINITION,
        (Condition.RUNS_HEALTHY, Status.TRUE): frozenset({Reason.RUN_SUCCEEDED}),
        (Condition.RUNS_HEALTHY, Status.FALSE): frozenset(
            {
                Reason.RUN_FAILED,
                Reason.RUN_CANCELLED,
                Reason.POD_REFUSED,
                Reason.CRON_JOB_ACTIVE,
                Reason.NO_WORKER,
                Reason.NO_HANDLER,
                Reason.RUN_BLOCKED,
                Reason.AWAITING_SLOT,
                Reason.AWAITING_INPUT,
                Reason.OVERDUE,
            }
        ),
        (Condition.RUNS_HEALTHY, Status.UNKNOWN): frozenset(
            {Reason.NO_RESULT, Reason.BROKER_NOT_READY}
        ),
        (Condition.OVERDUE, Status.TRUE): frozenset({Reason.OVERDUE}),
        (Condition.OVERDUE, Status.FALSE): frozenset({Reason.ON_TIME}),
    },
    "FlowTemplate": _DEFINITION,
    "Queue": _DEFINITION,
    "WorkerPool": {
        (Condition.READY, Status.TRUE): frozenset({Reason.AVAILABLE, Reason.IDLE}),
        (Condition.READY, Status.FALSE): WAITING | STALLED | {Reason.STARTING},
        (Condition.UP_TO_DATE, Status.TRUE): frozenset({Reason.CURRENT}),
        (Condition.UP_TO_DATE, Status.FALSE): frozenset(
            {Reason.AWAITING_TURN, Reason.UPGRADING, Reason.UPGRADE_FAILED, Reason.UPGRADE_STOPPED}
        ),
        **{
            place: reasons
            for place, reasons in _COMMON.items()
            if place[0] is not Condition.SUSPENDED
        },
    },
    "FlowRun": {
        (Condition.SUCCEEDED, Status.TRUE): frozenset({Reason.SUCCEEDED}),
        (Condition.SUCCEEDED, Status.FALSE): UNSUCCESSFUL,
        (Condition.SUCCEEDED, Status.UNKNOWN): WAITING
        | POLICY_OBSTACLES
        | {Reason.PENDING, Reason.RUNNING},
        (Condition.RECONCILING, Status.TRUE): _COMMON[Condition.RECONCILING, Status.TRUE]
        | {Reason.PAUSED},
        (Condition.RECONCILING, Status.FALSE): frozenset(
            {Reason.DONE, Reason.REQUEST_DENIED, Reason.DEADLINE_EXCEEDED}
        ),
        (Condition.STALLED, Status.TRUE): UNSUCCESSFUL
        | POLICY_OBSTACLES
        | {Reason.DEADLINE_EXCEEDED},
        (Condition.STALLED, Status.FALSE): frozenset({Reason.OK}),
    },
}
"""Allowed reasons for each kind, condition type and status."""
