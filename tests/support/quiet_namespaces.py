"""The chart values for quiet namespaces, and the section of the manual that describes them."""

import re
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
VALUES = ROOT / "deploy" / "values" / "quiet-namespaces.yaml"
SECTION = (
    (ROOT / "docs/howto/production.md")
    .read_text()
    .partition("### Many quiet namespaces")[2]
    .partition("\n## ")[0]
)
QUOTA = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", SECTION, re.DOTALL)[0])
JOB_REQUESTS = {"cpu": "100m", "memory": "128Mi"}
"""The job's pod that the documented quota has room for."""
