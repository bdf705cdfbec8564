"""Entry point of a runner's container."""

from anvilmq_operator.runner.program import main

raise SystemExit(main())
