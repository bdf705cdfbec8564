"""CLI tests of local runs, which need no container engine."""
