"""The management calls that take several requests, such as bulk actions, backfills and repairs.

The SDK, the CLI and the dashboard share them. This package is internal, and is not part of the
public API.
"""
