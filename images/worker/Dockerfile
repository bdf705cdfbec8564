# A smaller base image for workers, with only the SDK, the CLI and pip. examples/worker shows how to extend it.
# Run this in the repository root: docker build --file images/worker/Dockerfile --tag anvilmq-worker .
ARG BASE=docker.io/library/python:3.14-slim

FROM ${BASE} AS build
ARG PIP_INDEX_URL=""
WORKDIR /src
COPY images/ images/
COPY pyproject.toml requirements.lock ./
RUN sh images/install.sh tools
RUN python3 -m venv /opt/anvilmq && sh images/install.sh dependencies http
COPY . .
RUN sh images/install.sh package

FROM ${BASE}
# The base image has no bytecode for the standard library, so each process would compile its imports at startup.
RUN python3 -m compileall -q -j0 -x '/(site-packages|tests?|idlelib)/' \
    "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
ENV PATH=/opt/anvilmq/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/tmp LOGNAME=anvilmq \
    PYTHONSAFEPATH=1 PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 PIP_NO_CACHE_DIR=1
WORKDIR /app
ENTRYPOINT ["anvilmq"]
# The user owns the environment, so that `RUN pip install` works in a derived image.
COPY --from=build --chown=65532:65532 /opt/anvilmq /opt/anvilmq
COPY --from=build --chown=65532:65532 /opt/package /opt/anvilmq
USER 65532:65532
LABEL org.opencontainers.image.title="AnvilMQ" org.opencontainers.image.version="0.12.0"
