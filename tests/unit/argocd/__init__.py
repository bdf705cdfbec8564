"""Tests for the Argo CD integration."""
