"""Build Argo CD from its Go module, so that the tests need no image registry."""

import hashlib
import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from tools.cluster.settings import CACHE

MODULE = "github.com/argoproj/argo-cd/v3"
VERSION = "v3.2.11"
MAIN = Path(__file__).with_name("main.go")
DIRECTORY = CACHE / f"argocd-{VERSION}-{hashlib.sha256(MAIN.read_bytes()).hexdigest()[:8]}"
PROGRAM = DIRECTORY / "argocd"
CRDS = [DIRECTORY / "application-crd.yaml", DIRECTORY / "appproject-crd.yaml"]


def build():
    """Put the program and its CRDs in the cache, unless they are already there."""
    if PROGRAM.exists():
        return
    if not shutil.which("go"):
        raise SystemExit("error: building Argo CD needs Go 1.25.5 or newer on the PATH")
    print(f"Building Argo CD {VERSION}, which takes about 7 CPU minutes", flush=True)
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=DIRECTORY) as scratch:
        module = Path(scratch)
        source = Path(json.loads(_go(module, "mod", "download", "-json", f"{MODULE}@{VERSION}"))["Dir"])
        for crd in CRDS:
            shutil.copyfile(source / "manifests/crds" / crd.name, crd)
        # Go ignores the replace directives of a dependency, so start from Argo CD's own module files.
        for path in (source / "go.mod", source / "go.sum", MAIN):
            shutil.copyfile(path, module / path.name)
        _go(module, "mod", "edit", "-module=argocd", f"-require={MODULE}@{VERSION}")
        _go(module, "build", "-mod=mod", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w")
        (module / "argocd").rename(PROGRAM)


def _go(directory, *arguments):
    environment = os.environ | {"CGO_ENABLED": "0", "GOGC": "400"}
    return subprocess.check_output(["go", *arguments], cwd=directory, env=environment)
