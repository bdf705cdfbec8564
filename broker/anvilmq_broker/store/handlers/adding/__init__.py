"""Creates jobs. Flows and scheduled runs use the same writer as plain adds."""
