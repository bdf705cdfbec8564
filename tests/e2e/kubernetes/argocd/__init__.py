"""Tests with Argo CD's application controller and repo server."""
