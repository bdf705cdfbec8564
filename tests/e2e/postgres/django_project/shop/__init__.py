"""A Django project that records orders and ships them in jobs."""

from anvilmq import Anvil

app = Anvil()
