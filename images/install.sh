#!/bin/sh
# Build steps that the Dockerfiles share.
#
#   install.sh tools                      Install uv and the build backend in /opt/tools.
#   install.sh dependencies [EXTRA...]    Install the locked dependencies in the virtual environment /opt/anvilmq.
#   install.sh package                    Install AnvilMQ in /opt/package, which is later copied over /opt/anvilmq.
set -eu

export UV_NO_CACHE=true UV_PYTHON_DOWNLOADS=never UV_SYSTEM_CERTS=true
if [ -n "${PIP_INDEX_URL:-}" ]; then export UV_DEFAULT_INDEX="$PIP_INDEX_URL"; fi

install_locked() {
    /opt/tools/bin/uv pip install --constraints requirements.lock --require-hashes --only-binary :all: "$@"
}

step=$1
shift
case $step in
tools)
    python3 -m venv /opt/tools
    /opt/tools/bin/pip install --no-cache-dir --disable-pip-version-check --requirement images/build-requirements.lock
    install_locked --python /opt/tools "$(grep -o '^hatchling==[^ ]*' requirements.lock)"
    ;;
dependencies)
    extras=
    for extra; do extras="$extras --extra=$extra"; done
    install_locked --python /opt/anvilmq --requirements pyproject.toml $extras
    # The operator does not use the asyncio client, which makes up half of the kubernetes package.
    rm -rf /opt/anvilmq/lib/python3*/site-packages/kubernetes/aio
    python3 -m compileall -q -j0 /opt/anvilmq/lib
    ;;
package)
    /opt/tools/bin/hatchling build --target wheel
    /opt/tools/bin/uv pip install --python /opt/anvilmq --prefix /opt/package --no-deps dist/*.whl
    python3 -m compileall -q -j0 /opt/package/lib
    ;;
esac
