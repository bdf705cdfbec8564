"""The runner: an ordinary worker that runs a WorkerPool's pod and HTTP handlers."""
