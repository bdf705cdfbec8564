"""Links tests to the numbered rules in docs/reference/rules."""

from typing import Final

import pytest

_RULES_IN_SECTION: Final = {1: 25, 2: 3, 3: 9, 4: 3, 5: 9, 6: 23, 8: 9, 9: 15, 10: 14}

RULES: Final[tuple[str, ...]] = (
    *(
        f"{section}.{number}"
        for section, count in _RULES_IN_SECTION.items()
        for number in range(1, count + 1)
    ),
    "7",  # errors
    "8",  # durability
)


def rule(number: str) -> pytest.MarkDecorator:
    """Mark a test as checking a rule. A test can have several marks."""
    if number not in RULES:
        raise ValueError(f"there is no rule {number!r}; the rules are listed in {__name__}")
    return pytest.mark.rule(number)
