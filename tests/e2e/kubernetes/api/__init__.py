"""Tests of the CRDs and the chart against a real API server, with no operator running."""
