# The operator under its own name. The build stage matches images/Dockerfile, so the two share their cached layers.
# Run this in the repository root: docker build --file images/operator/Dockerfile --tag anvilmq-operator .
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
# kopf needs LOGNAME because the user has no entry in /etc/passwd.
ENV PATH=/opt/anvilmq/bin:/usr/local/bin:/usr/bin:/bin HOME=/tmp LOGNAME=anvilmq \
    PYTHONSAFEPATH=1 PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
EXPOSE 8080
ENTRYPOINT ["anvilmq-operator"]
COPY --from=build /opt/anvilmq /opt/anvilmq
COPY --from=build /opt/package /opt/anvilmq
USER 65532:65532
LABEL org.opencontainers.image.title="AnvilMQ" org.opencontainers.image.version="0.12.0"
