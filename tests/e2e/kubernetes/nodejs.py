"""Copy this machine's Node.js for use in a pod."""

import re
import shutil
import subprocess


def copy(prefix):
    """Write bin/node, and lib/libatomic.so.1, which Node.js needs and the base image lacks."""
    node = shutil.which("node")
    (prefix / "bin").mkdir(parents=True)
    (prefix / "lib").mkdir()
    shutil.copy(node, prefix / "bin")
    libraries = subprocess.check_output(["ldd", node], text=True)
    for path in re.findall(r"libatomic\.so\.1 => (\S+)", libraries):
        shutil.copy(path, prefix / "lib")
