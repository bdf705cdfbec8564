"""Settings and retries for tests that kill the broker."""

from contextlib import suppress

from anvilmq import errors
from tests.support import thorough

KILLS = thorough.size("ANVILMQ_TEST_KILLS", 10)


async def insist(call, *args, **kwargs):
    """Repeat an idempotent call until the broker responds, because a restart can outlast the SDK's
    own retries.
    """
    while True:
        with suppress(errors.Unavailable, errors.DeadlineExceeded):
            return await call(*args, **kwargs)
