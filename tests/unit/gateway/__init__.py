"""Tests of the gateway against an in-process engine, without sockets."""
