# An example worker. Copy this directory to start your own, and build it on the AnvilMQ image:
#   docker build --build-arg BASE=REGISTRY/anvilmq:TAG --tag reports-worker examples/worker
ARG BASE
FROM ${BASE}
ARG PIP_INDEX_URL=""
COPY requirements.txt .
USER root
RUN pip install --requirement requirements.txt
USER 65532:65532
COPY --chown=65532:65532 shop/ shop/
ENTRYPOINT ["anvilmq"]
CMD ["worker", "run", "shop.reports:app"]
