"""Commands, queries and results, with one module per subject. `domain.commands` exports all of them."""
