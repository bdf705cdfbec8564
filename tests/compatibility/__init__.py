"""Checks that released interfaces and stored data keep working. Never remove anything from
baseline/.
"""
