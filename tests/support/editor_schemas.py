"""The manual's manifest that names its schema for editors."""

import yaml

from tests.e2e.docs import snippets

_BLOCK = snippets.read("docs/howto/install-on-kubernetes.md", "## Validate manifests in an editor")[
    0
]
_COMMENT = _BLOCK.text.splitlines()[0]
SCHEMA = snippets.ROOT / _COMMENT.removeprefix("# yaml-language-server: $schema=")
MANIFEST = yaml.safe_load(_BLOCK.text)
