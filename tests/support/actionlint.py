"""Check the GitHub Actions workflows and the installation scripts, with actionlint and ShellCheck
from conda-forge.
"""

import subprocess
import sys

from tools.cluster import settings
from tools.cluster.packages import install_from_conda

if __name__ == "__main__":
    prefix = settings.CACHE / "actionlint"
    install_from_conda(prefix, "actionlint=1.7.12", "shellcheck=0.11.0")
    actionlint, shellcheck = prefix / "bin/actionlint", prefix / "bin/shellcheck"
    sys.exit(
        subprocess.call([actionlint, f"-shellcheck={shellcheck}"], cwd=settings.ROOT)
        or subprocess.call(
            [
                shellcheck,
                "deploy/install.sh",
                "images/push.sh",
                ".ci/run",
                "tools/e2e.sh",
                "tools/run-suites.sh",
            ],
            cwd=settings.ROOT,
        )
    )
