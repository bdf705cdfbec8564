"""A token for one queue can neither read nor change another queue."""
