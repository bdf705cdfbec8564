"""A replacement for kubectl that serves cluster.json and points port forwarding at a local
broker.
"""

import base64
import json
import os
import signal
import sys
from pathlib import Path

cluster = json.loads(Path("cluster.json").read_text())
with Path("calls.jsonl").open("a") as calls:
    print(json.dumps({"pid": os.getpid(), "arguments": sys.argv[1:]}), file=calls)
verb, resource, *others = (argument for argument in sys.argv[1:] if not argument.startswith("-"))
value = cluster.get(resource)
if resource == "whoami":
    print("ada@example.com")
elif verb == "auth":
    print("no" if "Forbidden" in str(cluster.get(others[-1])) else "")
elif isinstance(value, str):
    sys.exit(value)
elif verb == "port-forward":
    print(f"Forwarding from 127.0.0.1:{value} -> 50051", flush=True)
    signal.pause()
elif isinstance(value, list):
    print(json.dumps({"items": value}))
elif value and "status" in value:
    print(json.dumps(value))
elif value:
    print(
        json.dumps(
            {"data": {key: base64.b64encode(text.encode()).decode() for key, text in value.items()}}
        )
    )
