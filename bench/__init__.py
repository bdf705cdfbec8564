"""Benchmarks. Run `python -m bench` to list them."""
