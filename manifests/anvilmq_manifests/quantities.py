"""Parses Kubernetes quantities, such as 500m and 10Gi.

The `kubernetes` package has a parser too, but the SDK does not depend on that package, and
importing it would add about 15 MiB to the memory of each runner.
"""

import re
from collections.abc import Mapping
from decimal import Decimal
from typing import Final

PATTERN: Final = re.compile(r"(?a)\+?(\d+\.?\d*|\.\d+)([eE][+-]?\d{1,2}|[numkMGTPE]|[KMGTPE]i)?")
_FACTORS: Final[Mapping[str, Decimal]] = {
    **{
        suffix: Decimal(1_000) ** power
        for power, suffix in enumerate(("n", "u", "m", "", *"kMGTPE"), start=-3)
    },
    **{f"{prefix}i": Decimal(1_024) ** power for power, prefix in enumerate("KMGTPE", start=1)},
}


def parse(quantity: object) -> Decimal:
    """Convert a quantity to a number. Raises ValueError if it is invalid."""
    match = PATTERN.fullmatch(str(quantity))
    if match is None:
        raise ValueError(f"{quantity!r} is not a valid quantity; use a value such as 10Gi")
    suffix = match[2] or ""
    if suffix in _FACTORS:
        return Decimal(match[1]) * _FACTORS[suffix]
    return Decimal(match[0])  # The suffix is an exponent, as in 1e3.
