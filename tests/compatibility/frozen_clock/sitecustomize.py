"""Freezes the wall clock at FROZEN_CLOCK_MS. Python imports this module at startup."""

import os
import time

_NOW_NS = int(os.environ["FROZEN_CLOCK_MS"]) * 1_000_000
time.time_ns = lambda: _NOW_NS
