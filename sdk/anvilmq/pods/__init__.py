"""The rules for pod and HTTP handlers that the operator's runner shares with local runs."""
