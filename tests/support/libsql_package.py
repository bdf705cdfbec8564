"""Tells whether the broker extra installs the libsql package here. If it should, a missing package
fails the tests.
"""

from importlib.metadata import requires

from packaging.requirements import Requirement

(_REQUIREMENT, *_) = (
    Requirement(text) for text in requires("anvilmq") if text.startswith("libsql")
)
EXPECTED = _REQUIREMENT.marker.evaluate({"extra": "broker"})
