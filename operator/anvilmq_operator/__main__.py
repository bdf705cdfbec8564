"""Entry point for `python -m anvilmq_operator`."""

from anvilmq_operator.main import main

main()
