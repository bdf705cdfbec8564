#!/usr/bin/env bash
# Runs tests/e2e/celery in its own environment, because Celery and its Django apps need older versions of some packages
# than requirements.lock has. ANVILMQ_TEST_CELERY selects the version of Celery, and arguments are passed to pytest.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
uv=${UV:-uv}
version=${ANVILMQ_TEST_CELERY:-5.7.0}
export VIRTUAL_ENV=$PWD/build/celery-$version

"$uv" venv --quiet --allow-existing --python .venv/bin/python "$VIRTUAL_ENV"
"$uv" pip install --quiet --editable ".[broker,celery,dashboard,sentry,sqlalchemy]" \
    --constraints <("$uv" pip freeze --quiet --python .venv | grep -viE '^(-e|amqp|billiard|celery|django|kombu|python-dateutil|vine)') \
    "celery==$version" redis==8.2.1 django-celery-beat==2.9.0 django-celery-results==2.6.0 flower==2.2.0 \
    cryptography gevent gunicorn hypothesis pytest pytest-asyncio pytest-timeout pytest-xdist \
    typer # The previous release's CLI needs it.
"$uv" pip install --quiet --no-deps celery-batches==0.11 # It does not yet declare support for Celery 5.7.

# The tests mostly wait, so each group gets its own process. Celery and its dependencies emit warnings of their own.
exec "$VIRTUAL_ENV/bin/pytest" --numprocesses=4 --dist=loadgroup --durations=5 --timeout=600 -W default "$@"
