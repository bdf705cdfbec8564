"""Names that a run chooses for its pods, from the manifest to the rendered Job."""

import json

import msgspec
import pytest

from anvilmq_manifests import inline, pod_references, specs
from anvilmq_operator import model
from anvilmq_pods import attempt
from anvilmq_pods.handlers import Handler, Pool

POOL = Pool("shop", "anvilmq-runner", "uid")
NAME = "$(params.name)"
TERMS = {
    "nodeSelectorTerms": [
        {"matchExpressions": [{"key": "arch", "operator": "In", "values": [NAME]}]}
    ]
}


def pod(container=(), labels=(), **spec):
    main = {"name": "main", "image": "etl:1", **dict(container)}
    return {"metadata": {"labels": dict(labels)}, "spec": {"containers": [main], **spec}}


def volume(**source):
    return pod(volumes=[{"name": "v", **source}])


def variable(source):
    return pod({"env": [{"name": "V", "valueFrom": {source: {"name": NAME, "key": "k"}}}]})


FIELDS = [
    ("images", pod({"image": NAME})),
    ("images", pod(initContainers=[{"name": "init", "image": NAME}])),
    ("secrets", variable("secretKeyRef")),
    ("secrets", pod({"envFrom": [{"secretRef": {"name": NAME}}]})),
    ("secrets", pod(imagePullSecrets=[{"name": NAME}])),
    ("secrets", volume(secret={"secretName": NAME})),
    ("secrets", volume(projected={"sources": [{"secret": {"name": NAME}}]})),
    ("configMaps", variable("configMapKeyRef")),
    ("configMaps", pod({"envFrom": [{"configMapRef": {"name": NAME}}]})),
    ("configMaps", volume(configMap={"name": NAME})),
    ("configMaps", volume(projected={"sources": [{"configMap": {"name": NAME}}]})),
    ("claims", volume(persistentVolumeClaim={"claimName": NAME})),
    ("serviceAccounts", pod(serviceAccountName=NAME)),
    ("nodes", pod(nodeSelector={"kubernetes.io/arch": NAME})),
    ("nodes", pod(tolerations=[{"key": "pool", "value": NAME}])),
    (
        "nodes",
        pod(affinity={"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": TERMS}}),
    ),
    ("labels", pod(labels={"team": NAME})),
]


def manifest(template, allowed):
    steps = [{"name": "a", "job": {"pod": template}}]
    return {
        "params": [{"name": "name"}],
        "steps": steps,
        **({"allowedNames": allowed} if allowed else {}),
    }


def plan(template, allowed):
    return pod_references.plan(msgspec.convert(manifest(template, allowed), specs.TemplateSpec))


def handler(template, allowed):
    (item,) = inline.handlers("FlowTemplate", "etl", manifest(template, allowed))
    return model.parse(
        item | {"owner": {"kind": "FlowTemplate", "name": "etl", "uid": "uid"}}, Handler
    )


def render(template, allowed, data):
    """Return the pod as JSON, without the annotation that holds the payload."""
    options = {
        "labels": {},
        "variables": {},
        "payload": json.dumps(data).encode(),
        "timeout_s": None,
    }
    rendered = attempt.job(POOL, handler(template, allowed), attempt.AttemptId("J", 1), **options)[
        "spec"
    ]["template"]
    return json.dumps([rendered["metadata"]["labels"], rendered["spec"]])


def chosen(name):
    return {pod_references.RESERVED: {NAME: name}}


@pytest.mark.parametrize(("list_name", "template"), FIELDS)
def test_each_field_accepts_only_the_names_in_its_list(list_name, template):
    prefix = "example.com/team/" if list_name == "images" else "team-"
    allowed = {list_name: [f"{prefix}*"]}
    assert plan(template, allowed)[:2] == ({"a": {NAME: NAME}}, [])
    assert f'"{prefix}a"' in render(template, allowed, chosen(f"{prefix}a"))
    assert NAME not in json.dumps(attempt.sample_pod(POOL, handler(template, allowed)))
    from_data = json.loads(json.dumps(template).replace(NAME, "$(data.name)"))
    for source, data in (
        (template, chosen("other")),
        (template, {}),
        (from_data, {"name": "other"}),
    ):
        with pytest.raises(attempt.PayloadUnusable, match=f"allowedNames.{list_name}"):
            render(source, allowed, data)


@pytest.mark.parametrize(("list_name", "template"), FIELDS[2:])
def test_another_list_does_not_enable_a_field(list_name, template):
    (warning,) = plan(template, {"images": ["*"]}).warnings
    assert warning.endswith(f"allowedNames.{list_name}")
    assert NAME in render(template, {"images": ["*"]}, chosen("other"))


@pytest.mark.parametrize(
    "name", ["anvilmq-tokens", "data-anvilmq-0", "", "a\n", "A", "$(HOME)", {"a": 1}]
)
@pytest.mark.parametrize("list_name", ["secrets", "configMaps", "claims", "serviceAccounts"])
def test_wildcard_matches_no_reserved_or_invalid_name(list_name, name):
    with pytest.raises(attempt.PayloadUnusable, match=f"allowedNames.{list_name}"):
        render(dict(FIELDS)[list_name], {list_name: ["*"]}, chosen(name))


@pytest.mark.parametrize(
    "image", ["example.com/team/../a", "example.com.example.org/team/a", "exampleXcom/team/a"]
)
def test_image_cannot_leave_its_pattern(image):
    with pytest.raises(attempt.PayloadUnusable, match=r"allowedNames\.images"):
        render(pod({"image": NAME}), {"images": ["example.com/team/*"]}, chosen(image))


@pytest.mark.parametrize("pattern", ["*.example.com/a", "example.com*", "team/*", "busybox"])
def test_image_pattern_needs_a_literal_host(pattern):
    with pytest.raises(specs.ManifestError, match=r"allowedNames\.images\[0\]"):
        plan(pod(), {"images": [pattern]})


def test_tags_need_no_list_and_our_own_labels_stay_fixed():
    template = pod({"image": f"etl:{NAME}"}, labels={"anvilmq.io/x": NAME})
    rendered = render(template, {"images": ["example.com/a"], "labels": ["*"]}, chosen("2"))
    assert '"etl:2"' in rendered
    assert NAME in rendered


def test_handler_without_lists_is_encoded_without_the_field():
    assert b"allowedNames" not in msgspec.json.encode(handler(pod(), None))


@pytest.mark.parametrize("image", [NAME, f"example.com/{NAME}:1", "$(data.image)"])
def test_lint_warns_of_an_image_that_needs_a_list(image):
    (warning,) = plan(pod({"image": image}), {"secrets": ["*"]}).warnings
    assert "allowedNames.images" in warning
