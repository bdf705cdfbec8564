# The AnvilMQ image: the broker, operator, dashboard, CLI and WorkerPool runner. It is also a base for Python workers.
# It starts the broker by default. The chart and the operator select the other programs.
# Run this in the repository root: docker build --file images/Dockerfile --tag anvilmq .
ARG BASE=docker.io/library/python:3.14-slim
# An empty value skips compiling libSQL.
ARG LIBSQL_LIBRARY=/opt/anvilmq/lib/libsql/libsqlite3.so.0

FROM ${BASE} AS build
ARG LIBSQL_LIBRARY
WORKDIR /src
COPY images/ images/
RUN sh images/install.sh libsql "$LIBSQL_LIBRARY"
ARG PIP_INDEX_URL=""
COPY pyproject.toml requirements.lock ./
RUN sh images/install.sh tools
RUN python3 -m venv /opt/anvilmq && sh images/install.sh dependencies broker dashboard http operator postgres s3
COPY . .
RUN sh images/install.sh package && install -d -m 770 /rootfs/data

FROM ${BASE}
# The base image has no bytecode for the standard library, so each process would compile its imports at startup.
RUN python3 -m compileall -q -j0 -x '/(site-packages|tests?|idlelib)/' \
    "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
ARG LIBSQL_LIBRARY
# kopf needs LOGNAME because the user has no entry in /etc/passwd.
# An empty PYTHONTZPATH makes Python use the pinned tzdata package instead of the system's time zones.
ENV PATH=/opt/anvilmq/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/tmp LOGNAME=anvilmq \
    PYTHONSAFEPATH=1 PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 PYTHONTZPATH= PIP_NO_CACHE_DIR=1 \
    ANVILMQ_DATA_DIR=/data ANVILMQ_GRPC_ADDRESS=[::]:50051 ANVILMQ_HTTP_ADDRESS=[::]:9090 \
    ANVILMQ_LIBSQL_LIBRARY=${LIBSQL_LIBRARY}
WORKDIR /app
EXPOSE 50051 9090
ENTRYPOINT ["anvilmq-broker"]
# A new volume inherits the owner and mode of /data. Group 0 gives access to a container that runs with --user UID.
COPY --from=build --chown=65532:0 /rootfs/ /
COPY --from=build /opt/anvilmq /opt/anvilmq
COPY --from=build /opt/package /opt/anvilmq
USER 65532:65532
LABEL org.opencontainers.image.title="AnvilMQ" org.opencontainers.image.version="0.12.0"
