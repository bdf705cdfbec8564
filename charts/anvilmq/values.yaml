# Default values for the AnvilMQ chart. The operator always runs as a single replica. Brokers, schedules and workers
# keep running while it is down.

# Image of the operator and of WorkerPool runners. The AnvilMQ image contains every program, so you can give image and
# brokerImage the same values.
image:
  # Image repository, including the registry.
  # The default name is not published and is never pulled, so it works only for an image that you load onto the nodes.
  repository: anvilmq/operator
  # Image tag. Defaults to the chart's appVersion.
  tag: ""
  # Image digest, in the form sha256:HEX. Takes precedence over the tag.
  digest: ""
  # Pull policy: Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent
  # Accept an image that appears to belong to an earlier release, such as an old tag that you have pushed again.
  skipVersionCheck: false

# Secrets in the release namespace that are used to pull the operator image, such as [{name: registry}].
imagePullSecrets: []

# Default image for Brokers that do not set spec.image. Changing it upgrades those Brokers.
brokerImage:
  # Image repository, including the registry.
  # The default name is not published and is never pulled, so it works only for an image that you load onto the nodes.
  repository: anvilmq/broker
  # Image tag. Defaults to the chart's appVersion.
  tag: ""
  # Image digest, in the form sha256:HEX. Takes precedence over the tag.
  digest: ""

# When a change of the default image or of brokerDefaults restarts the Brokers, one goes first. Once it has succeeded, this
# many go at a time. With 0, every Broker and every runner is upgraded at once.
maxConcurrentUpgrades: 3

# Namespaces to watch. If empty, the operator watches all namespaces and uses a ClusterRole. Otherwise, it gets only a
# Role in each listed namespace. The namespaces must already exist.
watchNamespaces: []

# Create a default Broker in each namespace that needs one. If false, resources wait until someone creates a Broker.
implicitBrokers: true

# Support WorkerPools. This lets the operator create Deployments and pods in the namespaces that it watches. If false,
# the chart installs neither the CRD nor those permissions.
workerPools: true

# Run the pods and HTTP requests that are written inside JobSchedulers and FlowTemplates. With auto, they are on if the
# chart installs its admission policy, which needs crds.install. The policy accepts them only from
# users who can create WorkerPools. With true, they are on even without the policy, so that anyone who can edit those
# resources can create pods.
inlineHandlers: auto

# Extend that policy to the resources that could start another resource's pod or HTTP request. Only users who can create
# WorkerPools may then refer to a FlowTemplate, or to a queue whose name starts with cronjob- or flowtemplate-.
restrictInlineHandlers: false

# Defaults for the runners of pod and HTTP handlers. Accepts resources, nodeSelector, tolerations and priorityClassName.
# It also accepts concurrency, which limits the running jobs of each JobScheduler or FlowTemplate and
# defaults to 100.
runnerDefaults: {}

# Additional labels for the objects that the chart creates, except the CRDs. They cannot override the chart's labels.
commonLabels: {}

# Defaults for fields that a Broker leaves unset. Accepts image, imagePullPolicy, imagePullSecrets, storage, resources,
# podTemplate, commonLabels, tls, networkPolicy, serviceAccount and backup, in the format of a Broker's spec. Each
# namespace's name is appended to backup.s3.url.
# A change restarts the operator, which then updates every Broker.
brokerDefaults:
  storage:
    # Volume size. Increasing it expands existing volumes if their storage class supports expansion.
    size: 10Gi
    # Access mode for new volumes.
    accessMode: ReadWriteOnce

# Resource requests and limits for the operator container.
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
  # Time limit for a broker's backup before its image changes, and then for becoming ready with the new image.
  # upgradeTimeoutSeconds: 600
  # Minimum interval between the notices of one namespace.
  # noticeIntervalSeconds: 60
  # Time for which a resource must be unready, a run stuck, or a JobScheduler healthy again, before a notice reports it.
  # noticeSettleSeconds: 300

# Notices tell a chat or another webhook about failed runs, unhealthy schedules and brokers that are down.
notices:
  # Secret in the release namespace that has the receiver's address as its key url, and optionally the value of the
  # Authorization header as its key authorization. Its key format can be json, which is the default, text or teams.
  secretName: ""
  # Hosts to which a namespace can send its notices instead, with its own Secret named anvilmq-notices. An entry can
  # start with "*.". If this is empty, the operator cannot read those Secrets.
  allowedHosts: []
  # Also report each broker's problems that have no resource, such as failed jobs and schedulers that are defined in code.
  brokerProblems: true
  # Include error messages, which can contain the output of jobs, in the changes of a notice.
  includeErrors: false
  # Name of this cluster, which each notice gives.
  clusterName: ""
  # Address of the dashboard, so that a notice can link to a run's page. It can contain {namespace}.
  dashboardUrl: ""
  # HTTP proxy for notices, such as http://proxy.example.com:3128. Names without a dot, or ending in .svc, bypass it.
  proxy: ""
  # Interval at which the notice of a lasting problem is repeated. With 0, it is sent once.
  repeatSeconds: 0

# Logging settings for the operator.
log:
  # Minimum log level: debug, info, warning or error.
  level: info
  # Log format: json or console.
  format: json

# Settings for the operator pod.
podTemplate:
  # Additional labels. They cannot override the labels that the chart sets.
  labels: {}
  # Additional annotations.
  annotations: {}
  # Labels that the node must have.
  nodeSelector: {}
  # Taints that the pod tolerates.
  tolerations: []
  # Node and pod affinity rules.
  affinity: {}
  # PriorityClass of the pod.
  priorityClassName: ""
  # User and group IDs. Set this to {} to let the cluster assign them, as OpenShift requires.
  # securityContext: {runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532}

# Prometheus and Grafana integration. PodMonitors and alerts require the Prometheus Operator's CRDs.
monitoring:
  # Additional labels for these objects. By default, kube-prometheus-stack selects {release: ITS_RELEASE_NAME}.
  labels: {}
  podMonitors:
    # Scrape the operator and the brokers in all watched namespaces.
    enabled: false
    # Time between scrapes.
    interval: 30s
  alerts:
    # Create a PrometheusRule.
    enabled: false
    # Alert when a queue has had ready jobs but no worker for this long.
    noWorkerSeconds: 300
    # Alert when a job has waited this long for a worker or behind its group.
    backlogAgeSeconds: 900
    # Alert when this many consecutive runs of a scheduler have failed.
    scheduleFailures: 1
    # Alert when less than this percentage of a broker's volume is free.
    diskFreePercent: 15
    # Alert when backups are scheduled and the latest one is older than this. The default is 26 hours.
    backupAgeSeconds: 93600
  dashboard:
    # Create a ConfigMap for Grafana's dashboard sidecar.
    enabled: false
    # Namespace of the ConfigMap. Defaults to the release namespace.
    namespace: ""

# CustomResourceDefinitions.
crds:
  # Install and upgrade the CRDs with the release. They are kept on uninstall, because deleting them would delete all
  # AnvilMQ resources. If false, apply the repository's crds/ directory before installing the chart.
  install: true

# Additional manifests to install with the release. Each item is a map or a string, and is rendered as a Helm template.
extraObjects: []
