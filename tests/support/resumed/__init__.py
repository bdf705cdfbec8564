"""Checks that a durable handler has the same effects and result as the same program without us.

`programs` generates programs as JSON, which `interpreter` runs in Python, and
`clients/node/test/programs/resumed.ts` in Node.js. `campaign` runs each program as a job that no
process sees twice, and compares it with a plain run.
"""
