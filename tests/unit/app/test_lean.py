"""The supervisor does not import libraries that would only slow down the broker's start."""

import subprocess
import sys

PROBE = """
import sys
from anvilmq_broker.app.main import main
try:
    main()
finally:
    print("rich is loaded:", "rich.console" in sys.modules)
"""


def test_supervisor_does_not_import_rich():
    process = subprocess.run(
        [sys.executable, "-c", PROBE, "--version"], capture_output=True, text=True, check=True
    )
    assert process.stdout.splitlines()[-1] == "rich is loaded: False"
