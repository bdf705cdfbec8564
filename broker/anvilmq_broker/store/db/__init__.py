"""The Database protocol and its adapters."""
