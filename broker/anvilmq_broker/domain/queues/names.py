"""The syntax of queue names."""

import re
from typing import Final

QUEUE_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:-]{0,127}")
QUEUE_NAME_RULE: Final = (
    "must be 1 to 128 characters from [A-Za-z0-9_.:-] and start with a letter, digit or underscore"
)
