"""Ask Argo CD's repo server to render a directory of a local Git repository."""

import json
import os

import grpc
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet

from tools.cluster.commands import run


def render(address, repository, files, source):
    """Commit the files, and return the manifests of the directory `app`, sorted by name.

    `source` holds the Application's settings. They are committed as an override file, which Argo CD
    merges into the request.
    """
    for name, text in (files | {"app/.argocd-source.yaml": json.dumps(source)}).items():
        (repository / name).parent.mkdir(parents=True, exist_ok=True)
        (repository / name).write_text(text)
    git = ("git", "-C", repository, "-c", "user.name=Test", "-c", "user.email=test@example.com")
    for arguments in (["init"], ["add", "--all"], ["commit", "--allow-empty", "--message=Update"]):
        run(*git, *arguments, env={"PATH": os.environ["PATH"]})
    url, revision = repository.as_uri(), run(*git, "rev-parse", "HEAD").strip()
    # The fields of ManifestRequest are repo, revision, appName, namespace, applicationSource,
    # kubeVersion and apiVersions.
    request = {
        1: {1: url},
        2: revision,
        5: "shop",
        8: "sales",
        10: {1: url, 2: "app"},
        14: "1.34.1",
        15: "a.test/v1",
    }
    with grpc.insecure_channel(address, options=[("grpc.enable_http_proxy", 0)]) as channel:
        reply = channel.unary_unary("/repository.RepoServerService/GenerateManifest")(
            _encode(request), timeout=120
        )
    manifests = [
        json.loads(field.data)
        for field in UnknownFieldSet(Empty.FromString(reply))
        if field.field_number == 1
    ]
    return sorted(manifests, key=lambda manifest: manifest["metadata"]["name"])


def _encode(message):
    """Encode a protobuf message whose fields are strings or messages, given by their numbers."""
    data = bytearray()
    for number, value in message.items():
        content = _encode(value) if isinstance(value, dict) else value.encode()
        data += bytes([number << 3 | 2, len(content) & 127 | 128, len(content) >> 7]) + content
    return bytes(data)
