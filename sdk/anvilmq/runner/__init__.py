"""Handlers that run a command or send an HTTP request, and the parts that they share with the operator's pod handler."""
