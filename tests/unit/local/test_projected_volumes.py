"""A local pod gets the files of every source of a projected volume."""

from anvilmq_local import bundle, kubelet
from tests.support.manifests import secret, write


def test_sources_are_merged_with_their_modes(tmp_path):
    scripts = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "scripts"}}
    scripts["data"] = {"send.sh": "echo"}
    loaded = bundle.load([write(tmp_path, scripts, secret("mailer", token="x", other="z"))])
    sources = [
        {"configMap": {"name": "scripts"}},
        {"configMap": {"name": "absent", "optional": True}},
        {"secret": {"name": "mailer", "items": [{"key": "token", "path": "a/b", "mode": 0o400}]}},
        {"downwardAPI": {"items": [{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}]}},
        {"serviceAccountToken": {"path": "ignored"}},
    ]
    volume = {"name": "files", "projected": {"defaultMode": 0o755, "sources": sources}}
    pod = {"metadata": {"name": "pod"}, "spec": {"containers": []}}
    assert kubelet.files(volume, pod, loaded) == {
        "send.sh": (b"echo", 0o755),
        "a/b": (b"x", 0o400),
        "name": (b"pod", 0o755),
    }
