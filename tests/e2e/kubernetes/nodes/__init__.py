"""Tests that need two worker nodes. `make thorough PART=nodes` runs them."""
