# The tests of pod handlers use this as a stock image. It has a shell and Python, and nothing from AnvilMQ.
ARG BASE

FROM ${BASE}
USER 65532:65532
