"""The worker runtime. DESIGN.md describes its threads and invariants."""
