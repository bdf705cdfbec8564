"""Writes executable Python scripts that tests use as fake programs."""

import shlex
import sys


def write_executable(path, source):
    """Write a program that runs `source` with this interpreter. A shebang line cannot name an
    interpreter whose path has a space, so a shell starts it.
    """
    script = path.with_suffix(".py")
    script.write_text(source)
    path.write_text(f'#!/bin/sh\nexec {shlex.join([sys.executable, str(script)])} "$@"\n')
    path.chmod(0o755)
