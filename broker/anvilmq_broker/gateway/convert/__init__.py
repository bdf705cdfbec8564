"""Conversion between protobuf messages and domain objects, with one module per subject.

The `parse_*` functions validate a request and raise Rejected with the path of the invalid field.
The `*_message` functions build responses.
"""
