"""Registers the anvilmq:// and anvilmqs:// schemes with Celery's messaging library, kombu.

kombu has no entry points for transports, so anvilmq_celery.pth imports this module when Python starts. It must stay
fast, and imports nothing until the application imports kombu.
"""

import sys


class _Finder:
    """Finds no modules, and only watches for the moment at which kombu has defined its table of transports."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if name.startswith("kombu."):
            aliases = getattr(sys.modules.get("kombu.transport"), "TRANSPORT_ALIASES", None)
            if aliases is not None:
                for scheme in ("anvilmq", "anvilmqs"):
                    aliases.setdefault(scheme, "anvilmq.contrib.celery:Transport")


sys.meta_path.insert(0, _Finder())
