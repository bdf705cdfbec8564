"""Commands, queries, results and notices, with one module per subject.

Commands are atomic, and an invalid one returns a `Rejection` without affecting the others in its
transaction. Idempotency keys, sequence numbers, lease tokens and claim IDs make commands safe to
retry.

Times are Unix milliseconds and durations are milliseconds, both below 2^53. Unless stated
otherwise, 0 or an empty string means unset. An `allowed` field holds the queue patterns that the
caller is authorized for, and None allows every queue. To fetch the next page of a list, pass the
page's `next` as `after`. On the last page, `next` is None or empty.

Structs are encoded as arrays, and some are stored or hashed, so field order is part of the data
format.
"""
