"""Tests of the Go example."""
