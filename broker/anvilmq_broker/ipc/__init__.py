"""Communication between the gateways and the engine: the message format, client and server."""
