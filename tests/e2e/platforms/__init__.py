"""The README's commands under conditions that CI does not have. Each file belongs to a part of
`make thorough`.
"""
