"""A work queue whose delays pass only when a test says so."""

import math

from anvilmq_operator.controllers.workqueue import Workqueue


class ManualQueue(Workqueue):
    """Holds delayed keys, so that a slow machine runs the same work as a fast one.

    Attributes:
        delays: The delay in seconds that each held key was queued with.
    """

    def __init__(self, original):
        super().__init__(original._run, original._priority_kinds)
        self.delays = {}

    def add(self, key, after_s=0.0):
        if after_s <= 0:
            self.delays.pop(key, None)
            super().add(key)
        elif not super().is_queued(key):
            self.delays[key] = min(after_s, self.delays.get(key, math.inf))

    def is_queued(self, key):
        return key in self.delays or super().is_queued(key)

    def release(self, within_s):
        """Make the keys due whose delay is at most `within_s` seconds."""
        for key, delay_s in list(self.delays.items()):
            if delay_s <= within_s:
                self.add(key)
