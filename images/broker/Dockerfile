# The AnvilMQ broker.
# `make images ARGS=--context-only` creates the build context in build/images/broker.
ARG BASE=docker.io/library/python:3.13-slim
FROM ${BASE}
# An empty PYTHONTZPATH makes Python use the pinned tzdata package instead of the system's time zones.
ENV PATH=/opt/anvilmq/bin:/usr/local/bin:/usr/bin:/bin HOME=/tmp LOGNAME=anvilmq \
    PYTHONSAFEPATH=1 PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 PYTHONTZPATH= \
    ANVILMQ_DATA_DIR=/data ANVILMQ_GRPC_ADDRESS=[::]:50051 ANVILMQ_HTTP_ADDRESS=[::]:9090
EXPOSE 50051 9090
WORKDIR /
ENTRYPOINT ["anvilmq-broker"]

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
