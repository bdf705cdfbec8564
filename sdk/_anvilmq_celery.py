"""Registers the anvilmq:// and anvilmqs:// schemes with Celery's messaging library, kombu.

kombu has no entry points for transports, so Python calls `install` when it starts. Python 3.15 and
newer read anvilmq_celery.start (PEP 829), and older versions read anvilmq_celery.pth. This module
must stay fast, and imports nothing until the application imports kombu.
"""

import sys


class _Finder:
    """Finds no modules, and only watches for the imports of kombu's table of transports and of
    beat.
    """

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if name.startswith("kombu."):
            aliases = getattr(sys.modules.get("kombu.transport"), "TRANSPORT_ALIASES", None)
            if aliases is not None:
                for scheme in ("anvilmq", "anvilmqs"):
                    aliases.setdefault(scheme, "anvilmq.contrib.celery:Transport")
        elif name == "celery.beat":
            # A quiet beat loads its transport only when it sends the first task, which is too late
            # to stop it.
            from celery import signals

            signals.beat_init.connect(_on_beat_init, dispatch_uid="anvilmq")


def _on_beat_init(sender: object, **_: object) -> None:
    if str(sender.app.conf.broker_write_url).startswith("anvilmq"):  # type: ignore[attr-defined]
        from anvilmq.contrib.celery._commands import replace_beat

        replace_beat(sender)


def install() -> None:
    """Add the import hook, unless it is already installed."""
    if not any(isinstance(finder, _Finder) for finder in sys.meta_path):
        sys.meta_path.insert(0, _Finder())
