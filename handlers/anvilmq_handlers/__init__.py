"""The command and HTTP handlers, and the parts that they share with the operator's pod handler.

This package is internal, and is not part of the public API.
"""
