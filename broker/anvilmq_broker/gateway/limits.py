"""Limits on client requests. GetServerInfo reports the main ones."""

from typing import Final

import msgspec

from anvilmq_broker.domain.queues import limits as store_limits
from anvilmq_common import jobs

KIB: Final = 1 << 10
MIB: Final = 1 << 20

MAX_MESSAGE_BYTES: Final = 20 * MIB
MAX_FRAME_BYTES: Final = 4 * MIB
MAX_FRAME_DELIVERIES: Final = 256
MAX_RESULT_BYTES: Final = jobs.MAX_RESULT_BYTES
MAX_SIGNAL_BYTES: Final = 64 * KIB
MAX_WAITS: Final = 2_500
MAX_WAIT_SIGNALS: Final = 32
MAX_PROGRESS_BYTES: Final = 64 * KIB
MAX_BLOCKED_REASON_BYTES: Final = 64
MAX_BLOCKED_MESSAGE_BYTES: Final = KIB
MAX_LOG_LINE_BYTES: Final = 4 * KIB
MAX_LOG_LINES: Final = 100
MAX_LOG_LEVEL_BYTES: Final = 16
MAX_BULK_JOBS: Final = 1_000
MAX_BULK_BYTES: Final = 16 * MIB
MAX_SETTLE_BATCH: Final = 1_000
MAX_CLAIM_JOBS: Final = 256
MAX_PAGE_SIZE: Final = 1_000
DEFAULT_PAGE_SIZE: Final = 100
MAX_DONE_STEPS: Final = 1_000
MAX_ADMIN_BATCH: Final = 1_000
MAX_WAIT_MS: Final = 60_000
MAX_CREDIT: Final = 1_000
MAX_POOLS: Final = 32
MAX_POOL_HANDLERS: Final = 1_000
MAX_POOL_QUEUES: Final = 64
MAX_REASON_BYTES: Final = KIB
MAX_DESCRIPTION_BYTES: Final = KIB
MAX_PARAMETERS_BYTES: Final = 256 * KIB
MAX_RUN_KEY_BYTES: Final = 120

MAX_NAME_BYTES: Final = 128
MAX_KEY_BYTES: Final = 255
MAX_PRODUCER_ID_BYTES: Final = 64
MAX_LEASE_TOKEN_BYTES: Final = 64
MAX_CONTENT_TYPE_BYTES: Final = 128
MAX_ENTRIES: Final = 32
MAX_HEADER_BYTES: Final = 8 * KIB
MAX_LABEL_KEY_BYTES: Final = 63
MAX_LABEL_VALUE_BYTES: Final = 128

MAX_ERROR_TYPE_BYTES: Final = 255
MAX_ERROR_MESSAGE_BYTES: Final = 4 * KIB
MAX_ERROR_STACK_BYTES: Final = 32 * KIB
MAX_ERROR_DETAILS_BYTES: Final = 16 * KIB

MAX_PRIORITY: Final = 2_097_151
MAX_ATTEMPTS: Final = store_limits.MAX_ATTEMPTS
MAX_STALLED: Final = store_limits.MAX_STALLED
MAX_STARTS: Final = 10_000
MIN_LEASE_MS: Final = 1_000
MAX_LEASE_MS: Final = 3_600_000
MAX_BACKOFF_MS: Final = 7 * 86_400_000
MAX_DURATION_MS: Final = 100 * 365 * 86_400_000
MAX_INSTANT_MS: Final = 253_402_300_799_999
MAX_INTEGER: Final = (1 << 53) - 1


class Limits(msgspec.Struct, frozen=True):
    """The configurable limits. `max_payload_bytes` is per job, and ranges from 1 KiB to 15 MiB."""

    max_payload_bytes: int = MIB
    max_flow_depth: int = 10
    max_flow_nodes: int = 1_000
    max_flow_bulk: int = 100

    @property
    def max_result_bytes(self) -> int:
        """The payload limit, as long as one response can hold both a job's payload and result."""
        return max(MAX_RESULT_BYTES, min(self.max_payload_bytes, 16 * MIB - self.max_payload_bytes))

    @property
    def min_frame_bytes(self) -> int:
        """The lowest frame size limit that still fits a job with the largest allowed payload."""
        return self.max_payload_bytes + MIB

    @property
    def extra_flow_bytes(self) -> int:
        """The extra memory that the largest AddFlowBulk request needs with raised flow limits."""
        default = Limits()
        extra_jobs = (
            self.max_flow_bulk * self.max_flow_nodes
            - default.max_flow_bulk * default.max_flow_nodes
        )
        return min(max(0, extra_jobs) * 2 * KIB, 4096 * MIB)
