# Stands in for a stock image in the tests of pod handlers. It has a shell and Python, and nothing from AnvilMQ.
ARG BASE

FROM ${BASE}
USER 65532:65532
