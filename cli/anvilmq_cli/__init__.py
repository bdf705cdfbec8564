"""The `anvilmq` command, built on the SDK's admin client.

Slow imports (gRPC, protobuf, asyncio and rich) are deferred until a command needs them, which keeps
`--help` fast.
"""

from anvilmq_common import lazy_imports

lazy_imports.exempt_anvilmq()
