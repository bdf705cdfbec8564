# The AnvilMQ operator.
# `make images ARGS=--context-only` creates the build context in build/images/operator.
ARG BASE=docker.io/library/python:3.13-slim
FROM ${BASE}
# kopf needs LOGNAME because the user has no entry in /etc/passwd.
ENV PATH=/opt/anvilmq/bin:/usr/local/bin:/usr/bin:/bin HOME=/tmp LOGNAME=anvilmq \
    PYTHONSAFEPATH=1 PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
EXPOSE 8080
WORKDIR /
ENTRYPOINT ["anvilmq-operator"]

# Dependencies have their own layer, which stays cached when the source changes. pip is not installed in the environment.
# The unused kubernetes.aio client is removed because it makes up half of that package.
COPY deps/requirements.txt /opt/anvilmq/
RUN --mount=type=bind,source=deps,target=/wheels \
    python3 -m venv --without-pip /opt/anvilmq \
 && PYTHONPATH=$(echo /wheels/pip-*.whl) /opt/anvilmq/bin/python -m pip install -q --no-cache-dir --no-index --no-deps \
    --find-links /wheels -r /opt/anvilmq/requirements.txt --no-compile \
 && rm -rf /opt/anvilmq/lib/python3*/site-packages/kubernetes/aio \
 && python3 -m compileall -q -j0 /opt/anvilmq/lib

COPY app/ /opt/anvilmq/wheels/
RUN --mount=type=bind,source=deps,target=/wheels \
    PYTHONPATH=$(echo /wheels/pip-*.whl) /opt/anvilmq/bin/python -m pip install -q --no-cache-dir --no-index --no-deps \
    /opt/anvilmq/wheels/*.whl
USER 65532:65532
