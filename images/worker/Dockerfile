# The AnvilMQ SDK and CLI. To build a worker, start from this image and copy your package to /app.
# `make images ARGS=--context-only` creates the build context in build/images/worker.
ARG BASE=docker.io/library/python:3.13-slim
FROM ${BASE}
ENV PATH=/opt/anvilmq/bin:/usr/local/bin:/usr/bin:/bin HOME=/tmp LOGNAME=anvilmq \
    PYTHONSAFEPATH=1 PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
WORKDIR /app
ENTRYPOINT ["anvilmq"]

# Dependencies have their own layer, which stays cached when the source changes. pip is not installed in the environment.
COPY deps/requirements.txt /opt/anvilmq/
RUN --mount=type=bind,source=deps,target=/wheels \
    python3 -m venv --without-pip /opt/anvilmq \
 && PYTHONPATH=$(echo /wheels/pip-*.whl) /opt/anvilmq/bin/python -m pip install -q --no-cache-dir --no-index --no-deps \
    --find-links /wheels -r /opt/anvilmq/requirements.txt

COPY app/ /opt/anvilmq/wheels/
RUN --mount=type=bind,source=deps,target=/wheels \
    PYTHONPATH=$(echo /wheels/pip-*.whl) /opt/anvilmq/bin/python -m pip install -q --no-cache-dir --no-index --no-deps \
    /opt/anvilmq/wheels/*.whl
USER 65532:65532
