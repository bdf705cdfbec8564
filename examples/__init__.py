"""Example programs. `make run` starts hello.py."""
