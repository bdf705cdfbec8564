"""Generated Python handlers resume in another process after each step, and end as a plain call
does.

Set ANVILMQ_TEST_PROGRAMS to change their number, and ANVILMQ_TEST_SEED to choose the first one.
"""

import sys

import pytest

from tests.support.broker_process import BrokerProcess
from tests.support.resumed import campaign, interpreter


@pytest.mark.timeout(300 + 5 * campaign.PROGRAMS)
async def test_handlers_have_the_effects_and_result_of_a_plain_run(tmp_path):
    with BrokerProcess(tmp_path) as broker:
        faults = await campaign.find_faults(
            broker.url, [sys.executable, "-P", interpreter.__file__]
        )
    assert not faults, "\n".join(faults)
