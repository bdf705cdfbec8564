"""Histories of one schedule, with outages, edits and a person on call who uses the real CLI.

`scenario` generates a history, and `sequences` numbers the short ones. `history` plays it with
`person` and `application`. `ledger` has the statements that must then hold.
"""
