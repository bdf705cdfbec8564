"""A replacement for kubectl that serves cluster.json and points port forwarding at a local
broker.
"""

import base64
import json
import os
import signal
import sys
from pathlib import Path


def print_secrets(resources):
    """Print the readable Secrets, and then fail if any other was refused, as kubectl does."""
    items = []
    errors = []
    for resource in resources:
        values = cluster.get(resource)
        if isinstance(values, str):
            errors.append(values)
        elif values:
            data = {key: base64.b64encode(text.encode()).decode() for key, text in values.items()}
            items.append({"metadata": {"name": resource.removeprefix("secret/")}, "data": data})
    if items:
        print(json.dumps({"items": items}))
    if errors:
        sys.exit("\n".join(errors))


cluster = json.loads(Path("cluster.json").read_text())
with Path("calls.jsonl").open("a") as calls:
    print(json.dumps({"pid": os.getpid(), "arguments": sys.argv[1:]}), file=calls)
verb, resource, *others = (argument for argument in sys.argv[1:] if not argument.startswith("-"))
value = cluster.get(resource)
if resource == "whoami":
    print("ada@example.com")
elif verb == "auth":
    print("no" if "Forbidden" in str(cluster.get(others[-1])) else "")
elif resource.startswith("secret/"):
    print_secrets([resource, *others])
elif isinstance(value, str):
    sys.exit(value)
elif verb == "port-forward":
    print(f"Forwarding from 127.0.0.1:{value} -> 50051", flush=True)
    signal.pause()
elif isinstance(value, list):
    print(json.dumps({"items": value}))
elif value:
    print(json.dumps(value))
