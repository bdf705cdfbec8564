"""Optional integrations. Each module requires the package extra of the same name."""
