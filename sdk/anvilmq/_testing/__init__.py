"""The parts of `anvilmq.testing`."""
