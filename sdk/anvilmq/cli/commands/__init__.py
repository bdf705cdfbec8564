"""The arguments, options and help text of each command, with one module per command group."""
