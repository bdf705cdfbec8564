"""Base classes that provide the connection, flow and schedule methods of `Anvil`."""
