"""Generates pods that report what they see, for the comparison of local runs with a cluster."""

import random

from tests.support.manifests import BUSYBOX, container, secret

ENTRY_POINT_IMAGE = "e2e.local/entry-point:1"
ENTRY_POINT_DOCKERFILE = """ARG BASE
FROM ${BASE}
ENV FROM_IMAGE=image A=image
WORKDIR /home
USER 65534
ENTRYPOINT ["sh", "-c", "echo \\"entry $0 $* $A $(id -u)\\" > /dev/termination-log"]
CMD ["default", "arguments"]
"""
RESOURCES = [
    secret("oracle", TOKEN="s3cret $(A) $$", LINES="one\ntwo"),
    {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "oracle"},
        "data": {"A": "map", "conf": "x=1\n"},
    },
]
_TEXTS = [
    "plain",
    "",
    "two words",
    "$(A)",
    "$$(A)",
    "$$$(A)",
    "a$$$$b",
    "$(UNSET)",
    "$(A",
    "$A $",
    "é\n\"'",
    "$(B)$(TOKEN)",
]
_SOURCES = [
    {"secretKeyRef": {"name": "oracle", "key": "LINES"}},
    {"configMapKeyRef": {"name": "oracle", "key": "conf"}},
    {"secretKeyRef": {"name": "absent", "key": "x", "optional": True}},
    {"fieldRef": {"fieldPath": "metadata.labels['team']"}},
    {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}},
]
_VOLUMES = [
    {"name": "scratch", "emptyDir": {}},
    {"name": "secret", "secret": {"secretName": "oracle", "defaultMode": 0o400}},
    {
        "name": "config",
        "configMap": {
            "name": "oracle",
            "items": [{"key": "conf", "path": "etc/conf", "mode": 0o604}],
        },
    },
    {
        "name": "labels",
        "downwardAPI": {
            "items": [{"path": "team", "fieldRef": {"fieldPath": "metadata.labels['team']"}}]
        },
    },
]
_MOUNTS = [
    {"name": "scratch", "mountPath": "/scratch"},
    {"name": "scratch", "mountPath": "/part", "subPath": "a/b"},
    {"name": "scratch", "mountPath": "/frozen", "readOnly": True},
    {"name": "secret", "mountPath": "/secret"},
    {"name": "config", "mountPath": "/config"},
    {"name": "config", "mountPath": "/etc/one.conf", "subPath": "etc/conf"},
    {"name": "labels", "mountPath": "/labels"},
]
# In a pod's arguments, Kubernetes leaves `$(...)` alone unless it names a variable.
_REPORT = """
report() {
  printf '[%s]' "$@" "${A-unset}" "${B-unset}" "${C-unset}" "${P_A-unset}" "${TOKEN-unset}" "${FROM_IMAGE-unset}"
  echo " in $(pwd) as $(id -u):$(id -g) with $(id -G | tr ' ' '\\n' | sort -nu | xargs)"
  grep -E 'NoNewPrivs' /proc/self/status
  for file in /scratch/init /secret/TOKEN /config/etc/conf /etc/one.conf /labels/team; do
    if [ -e $file ]; then echo "$file $(stat -L -c '%a %u %g' $file) $(cat $file 2>/dev/null || echo denied)"; fi
  done
  for link in /secret/TOKEN /config/etc /labels/team; do
    if [ -L $link ]; then echo "$link links to $(readlink $link)"; fi
  done
  for directory in / /tmp /scratch /part /frozen /secret; do
    if touch $directory/new 2>/dev/null; then echo "$directory writable $(stat -c %g $directory/new)"; fi
  done
}
text=$(report "$@" | tr '\\n\\t"\\\\' '|   ')
"""
_RETURNS = {
    None: 'echo "$text" > "$ANVILMQ_RESULT_FILE"',
    "Fields": 'printf "text=%s\\nnumber:=1.50\\n" "$text" >> "$ANVILMQ_RESULT_FILE"',
    "LastLine": 'echo noise; echo "[\\"$text\\"]"',
    "LastLineText": 'echo noise; printf %s "$text"',
}
_ENDINGS = [
    "exit 3",
    "head -c 5000 /dev/zero | tr '\\0' x > \"$ANVILMQ_RESULT_FILE\"",
    "sleep 1; echo late warning >&2",
    ': > "$ANVILMQ_RESULT_FILE"',
]


def step(seed):
    """Return an optional step with one attempt."""
    rng = random.Random(seed)
    source = rng.choice(list(_RETURNS))
    script = _REPORT + _RETURNS[source]
    if rng.random() < 0.25:
        script += f"\n{rng.choice(_ENDINGS)}"
    main = {
        "name": "main",
        "resources": {"limits": {"memory": "100M"}},
        **_program(rng, script),
        **_variables(rng),
    }
    main["volumeMounts"] = [mount for mount in _MOUNTS if rng.random() < 0.5]
    main |= _some(rng, workingDir="/tmp", terminationMessagePath="/dev/result")
    main["securityContext"] = _some(
        rng,
        runAsUser=2000,
        readOnlyRootFilesystem=True,
        allowPrivilegeEscalation=False,
        capabilities={"drop": ["ALL"]},
    )
    security = _some(rng, runAsUser=1000, runAsGroup=3000, fsGroup=4000, supplementalGroups=[5000])
    if "runAsGroup" in security:
        # containerd cannot create the sandbox of a pod that has a group but no user.
        security["runAsUser"] = 1000
    spec = {
        "containers": [main],
        "volumes": _VOLUMES,
        "securityContext": security,
        "terminationGracePeriodSeconds": 1,
    }
    spec["initContainers"] = _init_containers(rng)
    pod = {"metadata": {"labels": {"team": "shop"}}, "spec": spec}
    job = {"pod": pod, "maxAttempts": 1} | ({"resultFrom": source} if source else {})
    return {"name": f"pod{seed}", "optional": True, "job": job}


def _some(rng, **fields):
    return {name: value for name, value in fields.items() if rng.random() < 0.35}


def _program(rng, script):
    arguments = rng.sample(_TEXTS, rng.randrange(4))
    image = rng.choice([BUSYBOX, ENTRY_POINT_IMAGE])
    words = ["sh", "-c", script, "name", *arguments]
    form = rng.choice(["command", "both", "both", "args", "args", "neither"])
    if form == "command":
        return {"image": image, "command": words, "args": []}
    if form == "both":
        return {"image": image, "command": words[:2], "args": words[2:]}
    if form == "args":
        return {"image": image, "args": words if image == BUSYBOX else arguments}
    return {"image": image}


def _variables(rng):
    listed = []
    for name in rng.sample("ABC", rng.randrange(4)):
        if rng.random() < 0.3:
            listed.append({"name": name, "valueFrom": rng.choice(_SOURCES)})
        else:
            listed.append({"name": name, "value": rng.choice(_TEXTS)})
    sources = [
        {"secretRef": {"name": "oracle"}},
        {"configMapRef": {"name": "oracle"}, "prefix": rng.choice(["", "P_"])},
    ]
    return {"env": listed, "envFrom": [source for source in sources if rng.random() < 0.4]}


def _init_containers(rng):
    scratch = {"volumeMounts": [{"name": "scratch", "mountPath": "/scratch"}]}
    server = "trap exit TERM; sleep 1; echo sidecar >> /scratch/init; httpd -f -p 8080 & wait"
    probe = rng.choice(
        [{"tcpSocket": {"port": 8080}}, {"exec": {"command": ["grep", "sidecar", "/scratch/init"]}}]
    )
    probe |= {"periodSeconds": 1, "failureThreshold": 120}
    choices = [
        (0.4, container("umask 0; echo first >> /scratch/init", "first", **scratch)),
        (0.15, container(server, "sidecar", restartPolicy="Always", startupProbe=probe, **scratch)),
        (0.05, container("exit 4", "failing")),
        (0.05, {"name": "misspelled", "image": BUSYBOX, "command": ["no-such-program"]}),
    ]
    return [one for probability, one in choices if rng.random() < probability]
