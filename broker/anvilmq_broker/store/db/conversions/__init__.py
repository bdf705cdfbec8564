"""The Python steps of migrations. "Add a migration" in the store's DESIGN.md has their rules."""
