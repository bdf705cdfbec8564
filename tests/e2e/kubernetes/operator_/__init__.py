"""Tests that run the operator and a broker as local processes, using the RBAC rules of the
chart.
"""
