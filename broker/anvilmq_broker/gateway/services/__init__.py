"""Handlers of the unary RPCs. `rpc.py` finds each by its RPC's name, such as add_job for AddJob."""
