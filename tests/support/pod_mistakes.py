"""Pods that Kubernetes rejects, and similar ones that it accepts. A test on kind confirms both."""

from tests.support.manifests import container

PROBE = {"exec": {"command": ["true"]}}
GPU = "nvidia.com/gpu"


def spec(**fields):
    return {"containers": [container()], **fields}


def main(**fields):
    return {"containers": [container(**fields)]}


def volume(**source):
    return spec(volumes=[{"name": "files", **source}])


def variable(**source):
    return main(env=[{"name": "VALUE", "valueFrom": source}])


def node_affinity(operator):
    term = {"matchExpressions": [{"key": "disk", "operator": operator, "values": ["ssd"]}]}
    required = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}
    return spec(affinity={"nodeAffinity": required})


# Each key is a part of the local message.
INVALID_PODS = {
    "configMap.defaultMode: must be between 0 and 0777": volume(
        configMap={"name": "a", "defaultMode": 755}
    ),
    "items[0].mode: must be between": volume(
        secret={"secretName": "a", "items": [{"key": "k", "path": "k", "mode": 600}]}
    ),
    "secret.secretName: is required": volume(secret={}),
    "persistentVolumeClaim.claimName: is required": volume(persistentVolumeClaim={}),
    "hostPath.type: must be one of": volume(hostPath={"path": "/data", "type": "directory"}),
    "tolerations[0].operator: must be one of": spec(
        tolerations=[{"key": "a", "operator": "Equals", "value": "b"}]
    ),
    "tolerations[0].effect: must be one of": spec(
        tolerations=[{"key": "a", "effect": "NoSchedules"}]
    ),
    "tolerations[0].value: cannot be combined": spec(
        tolerations=[{"key": "a", "operator": "Exists", "value": "b"}]
    ),
    "tolerations[0].key: is required": spec(tolerations=[{"effect": "NoSchedule"}]),
    "tolerationSeconds: needs the effect": spec(tolerations=[{"key": "a", "tolerationSeconds": 5}]),
    "matchExpressions[0].operator: must be one of": node_affinity("in"),
    "nodeSelector.disk: 'fast ssd' is not a valid value": spec(nodeSelector={"disk": "fast ssd"}),
    "serviceAccountName: must have only lower-case": spec(serviceAccountName="Reports"),
    "dnsPolicy: must be one of": spec(dnsPolicy="Cluster"),
    "dnsConfig.nameservers: is required": spec(dnsPolicy="None"),
    "activeDeadlineSeconds: must be between 1": spec(activeDeadlineSeconds=0),
    "runAsUser: must be between 0": spec(securityContext={"runAsUser": -1}),
    "seccompProfile.type: must be one of": spec(
        securityContext={"seccompProfile": {"type": "runtime/default"}}
    ),
    "readinessProbe: applies only to a sidecar": spec(
        initContainers=[container(name="a", readinessProbe=PROBE)]
    ),
    "livenessProbe: set exactly one of": main(livenessProbe={"periodSeconds": 5}),
    f"limits.{GPU}: must equal the request; set it to 1": main(resources={"requests": {GPU: 1}}),
    "limits.memroy: is not a resource": main(resources={"limits": {"memroy": "1Gi"}}),
    "containerPort: must be between 1 and 65535": main(ports=[{"containerPort": 80_800}]),
    "protocol: must be one of": main(ports=[{"containerPort": 80, "protocol": "tcp"}]),
    "allowPrivilegeEscalation: cannot be false": main(
        securityContext={"privileged": True, "allowPrivilegeEscalation": False}
    ),
    "envFrom[0]: set exactly one of": main(envFrom=[{"prefix": "DB_"}]),
    "secretKeyRef.key: is required": variable(secretKeyRef={"name": "database"}),
    "secretKeyRef.name: must have only lower-case": variable(
        secretKeyRef={"name": "Orders_DB", "key": "user"}
    ),
    "'metadata.nmae' is not a field": variable(fieldRef={"fieldPath": "metadata.nmae"}),
}
VALID_PODS = {
    "an octal mode": volume(configMap={"name": "a", "defaultMode": 0o777}),
    "an empty type of host path": volume(hostPath={"path": "/data", "type": ""}),
    "a toleration of everything": spec(tolerations=[{"operator": "Exists"}]),
    "a toleration without an operator": spec(tolerations=[{"key": "a", "value": "b"}]),
    "a node affinity": node_affinity("In"),
    "custom name servers": spec(dnsPolicy="None", dnsConfig={"nameservers": ["192.0.2.1"]}),
    "a sidecar's probe": spec(
        initContainers=[container(name="a", restartPolicy="Always", readinessProbe=PROBE)]
    ),
    "a GPU limit alone": main(resources={"limits": {GPU: 1}}),
    "a GPU request that equals its limit": main(
        resources={"requests": {GPU: "1"}, "limits": {GPU: 1}}
    ),
    "root": spec(securityContext={"runAsUser": 0, "fsGroup": 0}),
    "a label's value": variable(
        fieldRef={"fieldPath": "metadata.labels['app.kubernetes.io/name']"}
    ),
}
