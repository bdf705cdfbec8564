"""The tables of the version check name real fields that the previous release lacks."""

import re

from google.protobuf import descriptor_pb2, descriptor_pool

from anvilmq import __version__
from anvilmq._transport import versions
from tests.support.git_history import PREVIOUS_VERSION, ROOT

NODE_SOURCE = (ROOT / "clients/node/src/transport/versions.ts").read_text()


def fields(pool, names):
    """Return the names that are fields in a pool of descriptors."""
    known = []
    for name in names:
        try:
            pool.FindFieldByName(f"anvilmq.v1.{name}")
        except KeyError:
            continue
        known.append(name)
    return known


def node_fields():
    entries = re.findall(r'(?m)(?:^  |= \{ )"([\w.]+)\.(\w+)":', NODE_SOURCE)
    return [message + "." + re.sub("([A-Z])", r"_\1", name).lower() for message, name in entries]


def test_both_clients_support_this_release_and_the_previous_one():
    current, previous = (".".join(text.split(".")[:2]) for text in (__version__, PREVIOUS_VERSION))
    assert "{}.{}".format(*versions.CURRENT) == current
    assert "{}.{}".format(*versions.PREVIOUS) == previous
    assert f'const CURRENT = "{current}";\nconst PREVIOUS = "{previous}";' in NODE_SOURCE


def test_each_entry_is_a_field_that_the_previous_release_lacks():
    released = descriptor_pool.DescriptorPool()
    baseline = (ROOT / "proto/baseline.binpb").read_bytes()
    for file in descriptor_pb2.FileDescriptorSet.FromString(baseline).file:
        released.Add(file)
    assert fields(released, ["JobSpec.custom_id"]) == ["JobSpec.custom_id"]

    names = [*versions.NEW_FIELDS, *node_fields()]
    assert fields(descriptor_pool.Default(), names) == names
    assert fields(released, names) == []
