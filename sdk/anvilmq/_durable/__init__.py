"""Durable execution: the saved steps, waits and calls of a handler. DESIGN.md lists the
invariants.
"""
