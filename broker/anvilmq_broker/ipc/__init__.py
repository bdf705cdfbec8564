"""Communication between the gateways and the engine: the message format, the client and the
server.
"""
