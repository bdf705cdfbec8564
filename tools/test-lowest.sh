#!/usr/bin/env bash
# Installs the wheel with the lowest version of each dependency that pyproject.toml allows, and runs the tests that
# exercise those dependencies. Arguments are passed to pytest.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
uv=${UV:-uv}
export VIRTUAL_ENV=$PWD/build/lowest

.venv/bin/python -c 'import sys; sys.exit(sys.version_info >= (3, 15))' || {
    echo "error: the lowest versions do not install on Python 3.15 or newer; run 'make clean setup PYTHON=python3.14'" >&2
    exit 1
}
"$uv" venv --quiet --clear --python .venv/bin/python "$VIRTUAL_ENV"
"$uv" pip compile --quiet pyproject.toml --all-extras --resolution lowest-direct --output-file "$VIRTUAL_ENV/pins.txt"
"$uv" pip install --quiet --reinstall-package anvilmq . --requirement "$VIRTUAL_ENV/pins.txt" \
    --requirement <("$uv" pip freeze --quiet --python .venv | grep -E '^(pytest|hypothesis|cronsim|pydantic|httpx)') \
    fastapi flask opentelemetry-sdk

# `make e2e-docs` runs every page of the manual. These are the pages that use further dependencies.
pages="first-job or back-up or middleware or outbox or secure or test-your or web-servers"

# `make e2e-data` opens the data of every release, so only the latest is opened here.
latest_data="not test_data.py or schema-49"

# The ignored tests run the code of earlier releases, which needs a newer protobuf.
"$VIRTUAL_ENV/bin/pytest" -q --numprocesses=2 --dist=worksteal -W ignore::DeprecationWarning \
    -k "($latest_data) and (not (test_each_tutorial or test_each_guide or test_help_loads) or $pages)" "$@" \
    tests/compatibility \
    --ignore=tests/compatibility/test_histories.py \
    --ignore=tests/compatibility/test_repair_upgrade.py \
    --ignore=tests/compatibility/test_suspended_handlers.py \
    tests/e2e/docs/test_documents.py \
    tests/e2e/processes/test_direct_adds.py \
    tests/e2e/processes/workers/test_error_reporting.py::test_sentry_puts_a_job_in_the_trace_of_its_request_and_ignores_relay_polls \
    tests/unit/dashboard/test_access.py \
    tests/unit/domain/test_schedule_accepted.py \
    tests/unit/operator_/test_api_connection.py \
    tests/unit/operator_/test_kube.py \
    tests/unit/operator_/test_program.py \
    tests/unit/sdk/transport/test_channel.py \
    tests/unit/sdk/test_round_trip.py \
    tests/unit/cli/test_help.py
