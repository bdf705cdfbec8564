"""Tests for the engine, using a manual clock, and for its IPC layer, using real sockets."""
