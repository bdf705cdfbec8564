"""The job model and its state transitions."""
