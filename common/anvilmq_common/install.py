"""Reports the optional dependencies that are not installed."""

import importlib.metadata
import importlib.util
import json
import re
import shlex
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import url2pathname

from anvilmq_common.platforms import MissingExtra


@contextmanager
def needs_extra(extra: str) -> Iterator[None]:
    """Raise MissingExtra if the block imports a module that is not installed."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise MissingExtra(missing_dependency(error, extra)) from error


def missing_dependency(error: ModuleNotFoundError, extra: str) -> str:
    """Return a message that names the missing module and the command that installs it.

    Raises:
        ModuleNotFoundError: The module is part of AnvilMQ itself, so installing an extra would not
            help.
    """
    if (error.name or "").startswith("anvilmq"):
        raise error
    return f"{error.name} is not installed; install it with: {install_command(extra)}"


def install_command(extra: str) -> str:
    """Return a shell command that installs an extra, such as "broker", into the running Python
    environment.

    AnvilMQ is not on PyPI, so the command never requests it by name. It uses the checkout or wheel
    that AnvilMQ was installed from. If that is not on this machine, it lists the extra's
    dependencies instead.
    """
    distribution = importlib.metadata.distribution("anvilmq")
    # The installer records in direct_url.json where the package came from (PEP 610).
    origin = json.loads(distribution.read_text("direct_url.json") or "{}")
    url = urlsplit(origin.get("url", ""))
    source = Path(url2pathname(url.path), origin.get("subdirectory", ""))
    is_from_local_path = url.scheme == "file" and "vcs_info" not in origin
    if is_from_local_path and source.exists():
        editable = ["-e"] if origin.get("dir_info", {}).get("editable") else []
        arguments = [*editable, f"{source}[{extra}]"]
    else:
        arguments = _requirements_of_extra(distribution, extra)
    return f"{_installer()} {shlex.join(arguments)}"


def _requirements_of_extra(distribution: importlib.metadata.Distribution, extra: str) -> list[str]:
    """Return an extra's requirements, turning `croniter; extra == "broker"` into `croniter`."""
    marker = re.compile(rf"""(; | and )extra == ['"]{extra}['"]$""")
    requirements = distribution.requires or ()
    return [marker.sub("", line) for line in requirements if marker.search(line)]


def _installer() -> str:
    python = shlex.quote(sys.executable)
    if importlib.util.find_spec("pip"):
        return f"{python} -m pip install"
    # Environments created by uv do not contain pip.
    if uv := shutil.which("uv") or shutil.which("uv", path=Path(sys.executable).parent):
        return f"{shlex.quote(uv)} pip install --python {python}"
    return f"{python} -m ensurepip && {python} -m pip install"
