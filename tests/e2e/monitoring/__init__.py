"""Tests of the alerts and the dashboard against real Prometheus. Run them with
`make e2e-monitoring`.
"""
