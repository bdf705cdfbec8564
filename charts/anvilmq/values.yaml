# Values of the chart anvilmq. There is no number of replicas: one operator serves the cluster, and jobs, ticks and
# workers go on without it.

# Image of the operator.
image:
  # Where it is pulled from, registry included.
  repository: anvilmq/operator
  # Empty = the chart's appVersion.
  tag: ""
  # sha256:… ; wins over tag.
  digest: ""
  # Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent

# Secrets of the release's namespace with which the operator's image is pulled: [{name: …}].
imagePullSecrets: []

# Image of Brokers that name none: they follow it at an upgrade of this release.
brokerImage:
  # Where it is pulled from, registry included.
  repository: anvilmq/broker
  # Empty = the chart's appVersion.
  tag: ""
  # sha256:… ; wins over tag.
  digest: ""

# Namespaces to look after. Empty = all, with a ClusterRole; else a Role in each of these, which must exist, and no right
# outside of them.
watchNamespaces: []

# What Brokers do not say themselves: image, imagePullPolicy, imagePullSecrets, storage, resources, podTemplate, each as
# in a Broker's spec. A change restarts the operator, which then brings every Broker up to it.
brokerDefaults:
  storage:
    # Volumes grow when this grows, where their class allows it.
    size: 10Gi
    # Counts when a volume is made.
    accessMode: ReadWriteOnce

# What the operator's container asks for and may use.
resources:
  requests:
    cpu: 50m
    memory: 128Mi
  limits:
    memory: 512Mi

# Operator timers, in seconds. The commented values are the defaults.
timers: {}
  # Interval between comparisons of each namespace with its broker.
  # resyncSeconds: 60
  # Reconnect a watch that has been silent for this long.
  # watchTimeoutSeconds: 70
  # Initial interval for polling running flows and brokers that are not ready.
  # pollSeconds: 5
  # Delay before creating a default Broker in a namespace that needs one.
  # implicitBrokerSeconds: 5

# Log of the operator.
log:
  # debug, info, warning or error.
  level: info
  # json or console.
  format: json

# What may be said about the operator's pod.
podTemplate:
  # Further labels; those the chart sets cannot be replaced.
  labels: {}
  # Further annotations.
  annotations: {}
  # Labels that the node must have.
  nodeSelector: {}
  # Taints that the pod tolerates.
  tolerations: []
  # Rules for the choice of a node.
  affinity: {}
  # PriorityClass of the pod.
  priorityClassName: ""

# The four kinds.
crds:
  # Makes and upgrades them with the release. They stay at its end: deleting them deletes every Broker and definition.
  # false = apply the folder crds/ of the sources by other means, before the release.
  install: true

# Further objects of the release, each a map or a text; templates in them are rendered.
extraObjects: []
