"""Per-queue rules: limits, retention, idempotency keys and authorization."""
