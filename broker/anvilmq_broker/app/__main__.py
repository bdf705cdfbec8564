"""Runs `anvilmq-broker` as `python -m anvilmq_broker.app`."""

from anvilmq_broker.app.main import main

main()
