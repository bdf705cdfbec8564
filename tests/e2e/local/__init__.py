"""Tests of `anvilmq try` and `anvilmq dev -f` on a real container engine."""
