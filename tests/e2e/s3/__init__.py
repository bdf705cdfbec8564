"""Tests of backups on a real S3 server."""
