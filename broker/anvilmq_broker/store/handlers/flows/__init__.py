"""Creates and extends flows, and stores and runs their templates."""
