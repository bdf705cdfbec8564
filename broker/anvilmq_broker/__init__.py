"""The broker: gateway, engine and stores."""

from anvilmq_common import lazy_imports

lazy_imports.exempt_anvilmq()
