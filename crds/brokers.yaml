# Generated from crds/source/brokers.yaml by tools/crds.py.
# The spec has no schema defaults, and the operator applies the documented ones itself. It creates an empty Broker when
# a namespace needs one, so it would own any defaulted fields and a user's server-side apply would conflict with them.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
  name: brokers.anvilmq.io
spec:
  group: anvilmq.io
  scope: Namespaced
  names:
    kind: Broker
    listKind: BrokerList
    plural: brokers
    singular: broker
    categories: [anvilmq]
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Ready
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      description: Whether the broker is accepting and delivering jobs.
    - name: Reason
      type: string
      jsonPath: .status.reason
      description: The most important problem, or Available if there is none.
    - name: Store
      type: string
      jsonPath: .status.store
      description: Store that holds the jobs.
    - name: Version
      type: string
      jsonPath: .status.version
      description: Version of the running broker.
    - name: Size
      type: string
      priority: 1
      jsonPath: .status.storage.capacity
      description: Capacity of the volume.
    - name: Replicas
      type: integer
      priority: 1
      jsonPath: .status.readyReplicas
      description: Number of ready replicas on PostgreSQL.
    - name: Leader
      type: string
      priority: 1
      jsonPath: .status.leader
      description: Pod that writes to PostgreSQL.
    - name: Epoch
      type: integer
      priority: 1
      jsonPath: .status.epoch
      description: Number that increases with each leader election.
    - name: Database
      type: string
      priority: 1
      jsonPath: .status.conditions[?(@.type=="DatabaseAvailable")].reason
      description: State of the connection to PostgreSQL.
    - name: Migration
      type: string
      priority: 1
      jsonPath: .status.migration.phase
      description: Phase of the migration between stores.
    - name: Endpoint
      type: string
      priority: 1
      jsonPath: .status.endpoint
      description: In-cluster address of the broker.
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    schema:
      openAPIV3Schema:
        type: object
        description: >-
          Broker runs the job broker for a namespace. It consists of one pod with a volume, or of replicas that share a
          PostgreSQL database, and the Services and Secrets that clients need. It must be named "default". Deleting it
          keeps the database, and keeps the volume and the tokens unless spec.storage.deletionPolicy is Delete.
        x-kubernetes-validations:
        - rule: self.metadata.name == 'default'
          message: >-
            only one Broker is allowed per namespace; set metadata.name to default, and exempt it from a Kustomize
            namePrefix with the transformer in deploy/kustomize/broker-name
        # The status has no capacity until the claim is bound. Until then, the operator can replace the claim.
        - rule: >-
            !has(self.spec.storage) || !has(oldSelf.spec.storage) ||
            (has(oldSelf.status) && has(oldSelf.status.storage) && !has(oldSelf.status.storage.capacity)) ||
            (oldSelf.?status.?store.orValue('') == 'Postgres' && !has(oldSelf.status.storage)) ||
            (has(self.spec.storage.storageClassName) ? self.spec.storage.storageClassName : '') ==
            (has(oldSelf.spec.storage.storageClassName) ? oldSelf.spec.storage.storageClassName : '')
          fieldPath: .spec.storage
          message: storageClassName cannot be changed; restore its previous value
        - rule: >-
            !self.spec.?storage.?postgres.hasValue() || oldSelf.spec.?storage.?postgres.hasValue() ||
            self.spec.storage.postgres.?migrateFromVolume.orValue(false) ||
            oldSelf.?status.?store.orValue('') == 'Postgres'
          fieldPath: .spec.storage.postgres
          message: this Broker stores its jobs on a volume; set migrateFromVolume to true to move them to PostgreSQL
        - rule: >-
            self.spec.?storage.?postgres.hasValue() || !oldSelf.spec.?storage.?postgres.hasValue() ||
            oldSelf.?status.?store.orValue('') == 'Volume'
          fieldPath: .spec.storage.postgres
          message: >-
            this Broker stores its jobs in PostgreSQL; set migrateToVolume to true, and remove postgres when
            status.store is Volume
        - rule: >-
            !self.spec.?storage.?postgres.hasValue() || !oldSelf.spec.?storage.?postgres.hasValue() ||
            (has(self.spec.storage.postgres.schema) ? self.spec.storage.postgres.schema : '') ==
            (has(oldSelf.spec.storage.postgres.schema) ? oldSelf.spec.storage.postgres.schema : '') ||
            oldSelf.?status.?store.orValue('') == 'Volume'
          fieldPath: .spec.storage.postgres.schema
          message: schema cannot be changed while it holds the jobs; restore its previous value
        properties:
          spec:
            type: object
            description: Desired state of the broker. All fields are optional.
            default: {}
            x-kubernetes-validations:
            - rule: >-
                self.?replicas.orValue(1) == 1 ||
                (self.?storage.?postgres.hasValue() && !self.storage.postgres.?migrateToVolume.orValue(false))
              fieldPath: .replicas
              message: a Broker on a volume has one replica; set replicas to 1, or use storage.postgres
            - rule: >-
                !has(self.backup) || !self.?storage.?postgres.hasValue() ||
                self.storage.postgres.?migrateToVolume.orValue(false)
              fieldPath: .backup
              message: backup applies only to a volume; remove it, and use PostgreSQL's own backups
            - rule: >-
                self.?restartGraceSeconds.orValue(0) == 0 || !self.?storage.?postgres.hasValue() ||
                self.storage.postgres.?migrateToVolume.orValue(false)
              fieldPath: .restartGraceSeconds
              message: restartGraceSeconds applies only to a volume; remove it, and set replicas to 2 or more instead
            - rule: >-
                !self.?dashboard.?enabled.orValue(false) || self.?auth.?mode.orValue('Token') == 'Token' ||
                self.dashboard.?allowAnonymous.orValue(false)
              fieldPath: .dashboard
              message: >-
                with auth.mode None, anyone who can open the dashboard has full access; set allowAnonymous to true to
                accept this
            # Without this rule, removing storage and adding it back would bypass its transition rules.
            - rule: >-
                has(self.storage) || !has(oldSelf.storage) ||
                !(has(oldSelf.storage.storageClassName) || has(oldSelf.storage.accessMode))
              message: storage cannot be removed because storageClassName and accessMode are immutable
            properties:
              image:
                type: string
                description: >-
                  Broker image, including a tag or digest. If unset, the broker is upgraded together with the operator.
                minLength: 1
                maxLength: 1024
              imagePullPolicy:
                type: string
                description: >-
                  Image pull policy. Defaults to brokerDefaults in the Helm chart, or else to the Kubernetes default.
                enum: [Always, IfNotPresent, Never]
              imagePullSecrets:
                type: array
                description: >-
                  Secrets in the Broker's namespace that are used to pull the image. Defaults to brokerDefaults in the
                  Helm chart.
                maxItems: 16
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name]
                items:
                  type: object
                  description: Reference to a Secret in the Broker's namespace.
                  required: [name]
                  properties:
                    name:
                      type: string
                      description: Name of the Secret.
                      minLength: 1
                      maxLength: 253
              suspend:
                type: boolean
                description: >-
                  Stops the broker but keeps its data. A suspended broker does not accept jobs, deliver jobs or run
                  schedules. Defaults to false.
              replicas:
                type: integer
                format: int32
                description: >-
                  Number of broker pods. More than one requires storage.postgres. All replicas accept connections, and
                  one of them is elected to write to the database. Defaults to 1.
                minimum: 1
                maximum: 9
              storage:
                type: object
                description: Where the jobs are stored. A persistent volume is used unless postgres is set.
                x-kubernetes-validations:
                - rule: >-
                    !has(oldSelf.size) || !has(self.size) || quantity(self.size).compareTo(quantity(oldSelf.size)) >= 0
                  message: a volume cannot shrink; set size to at least its previous value
                - rule: >-
                    (has(self.accessMode) ? self.accessMode : '') ==
                    (has(oldSelf.accessMode) ? oldSelf.accessMode : '')
                  message: accessMode cannot be changed; restore its previous value
                properties:
                  size:
                    type: string
                    description: >-
                      Volume size, as an integer followed by Mi, Gi or Ti. It can be increased if the storage class
                      supports expansion, but not decreased. The Helm chart's default is 10Gi.
                    maxLength: 20
                    pattern: ^[1-9][0-9]*(Mi|Gi|Ti)$
                  storageClassName:
                    type: string
                    description: >-
                      StorageClass of the volume. It can be changed only while the Broker's status reports that the
                      PersistentVolumeClaim is not bound. Defaults to brokerDefaults in the Helm chart, or else to the
                      cluster's default class.
                    minLength: 1
                    maxLength: 253
                  accessMode:
                    type: string
                    description: >-
                      Access mode of the volume. Immutable. ReadWriteOncePod requires a CSI driver. The Helm chart's
                      default is ReadWriteOnce.
                    enum: [ReadWriteOnce, ReadWriteOncePod]
                  deletionPolicy:
                    type: string
                    description: >-
                      Controls whether the volume is deleted with the Broker. Retain keeps it, and the next Broker in
                      this namespace resumes its jobs. Delete removes it. Defaults to Retain.
                    enum: [Retain, Delete]
                  postgres:
                    type: object
                    description: Stores the jobs in an existing database on PostgreSQL 16 or later.
                    required: [secretRef]
                    x-kubernetes-validations:
                    - rule: "!(self.?migrateFromVolume.orValue(false) && self.?migrateToVolume.orValue(false))"
                      message: set only one of migrateFromVolume and migrateToVolume
                    properties:
                      secretRef:
                        type: object
                        description: >-
                          Secret in this namespace that contains the connection URL, such as
                          postgresql://user:password@host/database. Each pod reads it at startup.
                        required: [name]
                        properties:
                          name:
                            type: string
                            description: Name of the Secret. It must start with anvilmq-postgres.
                            maxLength: 253
                            pattern: ^anvilmq-postgres[a-z0-9.-]*$
                      key:
                        type: string
                        description: Key of the connection URL in the Secret. Defaults to uri.
                        maxLength: 253
                        pattern: ^[A-Za-z0-9._-]+$
                      caSecretRef:
                        type: object
                        description: >-
                          Secret whose ca.crt key contains the server's CA certificate. If set, the broker requires TLS
                          and verifies the server's certificate and host name.
                        required: [name]
                        properties:
                          name:
                            type: string
                            description: Name of the Secret. It must start with anvilmq-postgres.
                            maxLength: 253
                            pattern: ^anvilmq-postgres[a-z0-9.-]*$
                      schema:
                        type: string
                        description: >-
                          Schema for the broker's tables, which is created if it is missing. Each Broker needs its own
                          schema or database. Defaults to the connection's current schema.
                        maxLength: 63
                        pattern: ^[a-z_][a-z0-9_]*$
                        x-kubernetes-validations:
                        - rule: "!self.startsWith('pg_')"
                          message: PostgreSQL reserves names that start with pg_; choose another name
                      migrateFromVolume:
                        type: boolean
                        description: >-
                          Moves the data from the Broker's volume to PostgreSQL. The broker is stopped during the copy,
                          and the volume is kept. It is safe to leave this set afterwards. Defaults to false.
                      migrateToVolume:
                        type: boolean
                        description: >-
                          Moves the data from PostgreSQL to a volume, and then runs the broker on that volume. The
                          broker is stopped during the copy. Remove postgres afterwards. Defaults to false.
              backup:
                type: object
                description: >-
                  Where and when to back up the broker. Changing these settings restarts it. Without s3 and claimName,
                  the location and every other unset field come from the chart's brokerDefaults.backup.
                x-kubernetes-validations:
                - rule: "!has(self.s3) || !has(self.claimName)"
                  message: set exactly one of s3 and claimName
                - rule: "!self.?restoreSource.?url.hasValue() || !has(self.claimName)"
                  fieldPath: .restoreSource.url
                  message: the source uses the endpoint and credentials of s3; set s3 too
                - rule: "!has(self.claimName) || self.?restoreSource.?claimName.orValue('') != self.claimName"
                  fieldPath: .restoreSource.claimName
                  message: this is the Broker's own backup location; remove restoreSource
                properties:
                  s3:
                    type: object
                    description: >-
                      S3-compatible storage for the backups. Credentials are read at startup from the keys
                      AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY of a Secret named anvilmq-backup in this namespace.
                      Without that Secret, the broker uses the cloud role of its ServiceAccount.
                    required: [url]
                    properties:
                      url:
                        type: string
                        description: Bucket and prefix, such as s3://backups/shop. Give each broker its own prefix.
                        maxLength: 512
                        pattern: ^s3://[A-Za-z0-9._-]+(/[^$]*)?$
                      endpoint:
                        type: string
                        description: URL of the S3 server. Defaults to Amazon S3.
                        maxLength: 512
                        pattern: ^https?://[^\s$@]+$
                      region:
                        type: string
                        description: Region of the bucket, such as eu-west-1.
                        maxLength: 63
                        pattern: ^[A-Za-z0-9-]+$
                      proxy:
                        type: string
                        description: >-
                          HTTP proxy for S3 and STS, such as http://proxy.example.com:3128. Names that have no dot,
                          or that end in .svc or .cluster.local, bypass it. So do those that NO_PROXY lists in spec.env.
                        maxLength: 512
                        pattern: ^https?://[A-Za-z0-9._-]+(:[0-9]{1,5})?/?$
                      caSecretRef:
                        type: object
                        description: >-
                          Secret whose ca.crt key contains the CA certificates to trust for S3, instead of the public
                          ones.
                        required: [name]
                        properties:
                          name:
                            type: string
                            description: Name of the Secret. It must start with anvilmq-backup.
                            maxLength: 253
                            pattern: ^anvilmq-backup[a-z0-9.-]*$
                  claimName:
                    type: string
                    description: >-
                      Existing PersistentVolumeClaim to store the backups in. Its name must start with anvilmq-backup.
                    maxLength: 253
                    pattern: ^anvilmq-backup[a-z0-9.-]*$
                  schedule:
                    type: string
                    description: >-
                      When to create backups, as a five-field cron expression in UTC, a macro such as @daily, or an
                      interval such as "@every 6h". With "never", backups are created only on request. Defaults to
                      the schedule in the chart's brokerDefaults.backup, or else to "never".
                    maxLength: 256
                    pattern: ^(never|@(hourly|daily|weekly|monthly)|@every ([0-9]+[hms])+|([0-9*,/-]+ +){2}([0-9A-Za-z*?#,/-]+ +){2}[0-9A-Za-z*?#,/-]+)$
                  keep:
                    type: integer
                    format: int32
                    description: Number of scheduled backups to keep. Defaults to the chart's if the schedule or the location does, or else to 7.
                    minimum: 1
                    maximum: 1000
                  restoreFrom:
                    type: string
                    description: >-
                      Backup to restore at startup if the volume has no database. With "auto", the broker restores the
                      newest backup, or starts empty if the location has none. With "latest" or the name of a .db file,
                      the backup must exist. With "never", the broker starts empty. Existing data is never replaced. If
                      the location is unreachable or the backup is damaged, the broker does not start. Defaults to "auto".
                    maxLength: 255
                    pattern: ^(auto|latest|never|[A-Za-z0-9._-]+\.db)$
                  restoreHold:
                    type: boolean
                    description: >-
                      After restoreFrom has restored a backup, start no job and pass no timeout or tick until someone runs
                      `kubectl anvilmq admin resume`. The Broker stays Ready. Defaults to true.
                  restoreSource:
                    type: object
                    description: >-
                      Location that restoreFrom reads instead of the Broker's own, such as another broker's backups.
                      The broker never writes to it.
                    x-kubernetes-validations:
                    - rule: has(self.url) != has(self.claimName)
                      message: set exactly one of url and claimName
                    properties:
                      url:
                        type: string
                        description: Bucket and prefix. It uses the endpoint, region, CA and credentials of s3.
                        maxLength: 512
                        pattern: ^s3://[A-Za-z0-9._-]+(/[^$]*)?$
                      claimName:
                        type: string
                        description: Existing PersistentVolumeClaim. Its name must start with anvilmq-backup.
                        maxLength: 253
                        pattern: ^anvilmq-backup[a-z0-9.-]*$
              durability:
                type: string
                description: >-
                  Controls when writes reach the disk. Full flushes each write to disk before acknowledging it. Relaxed
                  flushes shortly afterwards, so a power failure can lose the most recent writes. Defaults to Full.
                enum: [Full, Relaxed]
              restartGraceSeconds:
                type: integer
                format: int32
                description: >-
                  How long workers keep their running jobs while the broker restarts as planned, for example during a
                  node drain. If a worker dies in the meantime, its jobs wait this long after the restart. Use 0 to
                  disable it. Changing it restarts the broker. Defaults to 300 on a
                  volume, and is not available on PostgreSQL.
                minimum: 0
                maximum: 3600
              resources:
                description: >-
                  Resource requests and limits for the broker container. Defaults to brokerDefaults in the Helm chart.
                  If that is unset too, the broker requests 100m of CPU and 128Mi of memory, and has no limits.
                type: object
                properties:
                  requests:
                    type: object
                    description: Resources to reserve for the container, such as cpu and memory.
                    maxProperties: 16
                    additionalProperties:
                      description: A quantity, such as 500m or 1Gi.
                      anyOf:
                      - type: integer
                      - type: string
                      x-kubernetes-int-or-string: true
                      maxLength: 32
                      pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                  limits:
                    type: object
                    description: Maximum resources that the container can use, such as cpu and memory.
                    maxProperties: 16
                    additionalProperties:
                      description: A quantity, such as 500m or 1Gi.
                      anyOf:
                      - type: integer
                      - type: string
                      x-kubernetes-int-or-string: true
                      maxLength: 32
                      pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
              tls:
                type: object
                description: TLS settings for the gRPC port.
                properties:
                  enabled:
                    type: boolean
                    description: >-
                      Enables TLS, with the certificate in the Secret anvilmq-tls of this namespace, which needs the keys
                      tls.crt, tls.key and ca.crt. Renewed certificates are loaded without a restart. Defaults to the
                      value of autoCertificate.
                  autoCertificate:
                    type: boolean
                    description: >-
                      Lets the operator issue and renew a certificate while the Secret anvilmq-tls does not exist. Its CA
                      is published as ca.crt in the Secret anvilmq-binding. Defaults to false.
              auth:
                type: object
                description: Client authentication settings.
                properties:
                  mode:
                    type: string
                    description: >-
                      Authentication mode. If set to Token, clients must present a token from the anvilmq-binding or
                      anvilmq-admin Secret, which the operator creates. None disables authentication. Defaults to Token.
                    enum: [Token, None]
              env:
                type: array
                description: >-
                  Additional broker settings, as environment variables. See the settings reference. Variables that the
                  operator manages cannot be set here.
                maxItems: 64
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name]
                x-kubernetes-validations:
                - rule: >-
                    self.all(e, !(e.name in ['ANVILMQ_STORE', 'ANVILMQ_DATA_DIR', 'ANVILMQ_GRPC_ADDRESS',
                    'ANVILMQ_HTTP_ADDRESS', 'ANVILMQ_AUTH', 'ANVILMQ_ALLOW_OPEN', 'ANVILMQ_TOKENS_FILE',
                    'ANVILMQ_DURABILITY', 'ANVILMQ_GRACE', 'ANVILMQ_NAMESPACE', 'ANVILMQ_ADVERTISE_HOST',
                    'ANVILMQ_REPLICA_NAME', 'ANVILMQ_GENERATION'])
                    && !e.name.matches('^ANVILMQ_(TLS|LINK|POSTGRES)_'))
                  message: >-
                    the operator manages this variable; use durability, tls, auth, storage or
                    podTemplate.terminationGracePeriodSeconds instead
                items:
                  type: object
                  description: An environment variable.
                  required: [name, value]
                  properties:
                    name:
                      type: string
                      description: Name of the variable, such as ANVILMQ_MAX_FLOW_NODES.
                      maxLength: 128
                      pattern: ^(ANVILMQ_[A-Z0-9_]+|AWS_REQUEST_CHECKSUM_CALCULATION|NO_PROXY)$
                    value:
                      type: string
                      description: Value of the variable, as a string.
                      maxLength: 4096
              podTemplate:
                type: object
                description: Settings for the broker pod. Unset fields default to brokerDefaults in the Helm chart.
                properties:
                  labels:
                    type: object
                    description: Additional pod labels. They cannot override the labels that the operator sets.
                    maxProperties: 64
                    additionalProperties:
                      type: string
                      description: Value of the label.
                      maxLength: 63
                  annotations:
                    type: object
                    description: Annotations of the pod.
                    maxProperties: 64
                    additionalProperties:
                      type: string
                      description: Value of the annotation.
                      maxLength: 4096
                  nodeSelector:
                    type: object
                    description: Labels that a node must have to run the pod.
                    maxProperties: 32
                    additionalProperties:
                      type: string
                      description: Value of the node's label.
                      maxLength: 63
                  tolerations:
                    type: array
                    description: Node taints that the pod tolerates.
                    maxItems: 32
                    x-kubernetes-list-type: atomic
                    items:
                      type: object
                      description: A toleration.
                      properties:
                        key:
                          type: string
                          description: Taint key to match. Omit it and set operator to Exists to match all taints.
                          maxLength: 317
                        operator:
                          type: string
                          description: Operator used to match the taint. Defaults to Equal.
                          enum: [Equal, Exists, Lt, Gt]
                        value:
                          type: string
                          description: Taint value to match. Omit it when operator is Exists.
                          maxLength: 63
                        effect:
                          type: string
                          description: Taint effect to match. If unset, all effects match.
                          enum: [NoSchedule, PreferNoSchedule, NoExecute]
                        tolerationSeconds:
                          type: integer
                          format: int64
                          description: >-
                            Number of seconds to tolerate a NoExecute taint. If unset, the taint is tolerated
                            indefinitely.
                          minimum: 0
                          maximum: 315360000
                  affinity:
                    type: object
                    description: >-
                      Scheduling constraints, in the format of a pod's spec.affinity (nodeAffinity, podAffinity and
                      podAntiAffinity). They are validated when the operator applies them.
                    maxProperties: 3
                    x-kubernetes-preserve-unknown-fields: true
                  securityContext:
                    type: object
                    description: >-
                      User and group IDs of the pod. If unset, runAsUser, runAsGroup and fsGroup are all 65532. Set this
                      to {} to let the cluster assign them, as OpenShift requires.
                    properties:
                      runAsUser:
                        type: integer
                        format: int64
                        description: User ID of the process.
                        minimum: 1
                        maximum: 2147483647
                      runAsGroup:
                        type: integer
                        format: int64
                        description: Group ID of the process.
                        minimum: 0
                        maximum: 2147483647
                      fsGroup:
                        type: integer
                        format: int64
                        description: >-
                          ID of the group that owns the volumes and mounted Secrets. Set it unless the cluster assigns
                          one automatically.
                        minimum: 0
                        maximum: 2147483647
                  priorityClassName:
                    type: string
                    description: PriorityClass of the pod.
                    minLength: 1
                    maxLength: 253
                  terminationGracePeriodSeconds:
                    type: integer
                    format: int64
                    description: >-
                      Number of seconds that the pod has to shut down gracefully. The broker waits for open calls,
                      except in the last 15 seconds. It does not wait for running jobs. Defaults to
                      brokerDefaults in the Helm chart, or else to 60.
                    minimum: 30
                    maximum: 86400
              networkPolicy:
                type: object
                description: >-
                  Restricts incoming connections to the broker. Requires a cluster that enforces NetworkPolicies.
                properties:
                  enabled:
                    type: boolean
                    description: >-
                      Creates a NetworkPolicy that allows connections from pods in this namespace, the operator and the
                      peers listed in the from and metricsFrom fields. Defaults to false.
                  from:
                    description: Additional peers that can connect to the gRPC port.
                    type: array
                    maxItems: 32
                    x-kubernetes-list-type: atomic
                    items:
                      type: object
                      description: >-
                        A NetworkPolicy peer. If both namespaceSelector and podSelector are set, a pod must match both.
                      properties:
                        namespaceSelector:
                          type: object
                          description: Selects namespaces by label. An empty selector matches all namespaces.
                          properties:
                            matchLabels:
                              type: object
                              description: Labels that must all match.
                              maxProperties: 32
                              additionalProperties:
                                type: string
                                description: Value of the label.
                                maxLength: 63
                            matchExpressions:
                              type: array
                              description: Label selector requirements that must all match.
                              maxItems: 32
                              x-kubernetes-list-type: atomic
                              items:
                                type: object
                                description: A label selector requirement.
                                required: [key, operator]
                                properties:
                                  key:
                                    type: string
                                    description: Key of the label.
                                    maxLength: 317
                                  operator:
                                    type: string
                                    description: Operator used to compare the label with the values.
                                    enum: [In, NotIn, Exists, DoesNotExist]
                                  values:
                                    type: array
                                    description: >-
                                      Values for the In and NotIn operators. Omit them for Exists and DoesNotExist.
                                    maxItems: 64
                                    x-kubernetes-list-type: atomic
                                    items:
                                      type: string
                                      description: A label value to compare with.
                                      maxLength: 63
                        podSelector:
                          type: object
                          description: >-
                            Selects pods by label, in this namespace unless namespaceSelector is also set. An empty
                            selector matches all pods.
                          properties:
                            matchLabels:
                              type: object
                              description: Labels that must all match.
                              maxProperties: 32
                              additionalProperties:
                                type: string
                                description: Value of the label.
                                maxLength: 63
                            matchExpressions:
                              type: array
                              description: Label selector requirements that must all match.
                              maxItems: 32
                              x-kubernetes-list-type: atomic
                              items:
                                type: object
                                description: A label selector requirement.
                                required: [key, operator]
                                properties:
                                  key:
                                    type: string
                                    description: Key of the label.
                                    maxLength: 317
                                  operator:
                                    type: string
                                    description: Operator used to compare the label with the values.
                                    enum: [In, NotIn, Exists, DoesNotExist]
                                  values:
                                    type: array
                                    description: >-
                                      Values for the In and NotIn operators. Omit them for Exists and DoesNotExist.
                                    maxItems: 64
                                    x-kubernetes-list-type: atomic
                                    items:
                                      type: string
                                      description: A label value to compare with.
                                      maxLength: 63
                        ipBlock:
                          type: object
                          description: Selects an IP address range. Cannot be combined with a selector.
                          required: [cidr]
                          properties:
                            cidr:
                              type: string
                              description: Address range in CIDR notation, such as 10.0.0.0/8.
                              maxLength: 49
                            except:
                              type: array
                              description: Address ranges to exclude from cidr.
                              maxItems: 32
                              x-kubernetes-list-type: atomic
                              items:
                                type: string
                                description: Address range in CIDR notation.
                                maxLength: 49
                  metricsFrom:
                    description: Peers that can connect to the HTTP port, such as Prometheus and KEDA.
                    type: array
                    maxItems: 32
                    x-kubernetes-list-type: atomic
                    items:
                      type: object
                      description: >-
                        A NetworkPolicy peer. If both namespaceSelector and podSelector are set, a pod must match both.
                      properties:
                        namespaceSelector:
                          type: object
                          description: Selects namespaces by label. An empty selector matches all namespaces.
                          properties:
                            matchLabels:
                              type: object
                              description: Labels that must all match.
                              maxProperties: 32
                              additionalProperties:
                                type: string
                                description: Value of the label.
                                maxLength: 63
                            matchExpressions:
                              type: array
                              description: Label selector requirements that must all match.
                              maxItems: 32
                              x-kubernetes-list-type: atomic
                              items:
                                type: object
                                description: A label selector requirement.
                                required: [key, operator]
                                properties:
                                  key:
                                    type: string
                                    description: Key of the label.
                                    maxLength: 317
                                  operator:
                                    type: string
                                    description: Operator used to compare the label with the values.
                                    enum: [In, NotIn, Exists, DoesNotExist]
                                  values:
                                    type: array
                                    description: >-
                                      Values for the In and NotIn operators. Omit them for Exists and DoesNotExist.
                                    maxItems: 64
                                    x-kubernetes-list-type: atomic
                                    items:
                                      type: string
                                      description: A label value to compare with.
                                      maxLength: 63
                        podSelector:
                          type: object
                          description: >-
                            Selects pods by label, in this namespace unless namespaceSelector is also set. An empty
                            selector matches all pods.
                          properties:
                            matchLabels:
                              type: object
                              description: Labels that must all match.
                              maxProperties: 32
                              additionalProperties:
                                type: string
                                description: Value of the label.
                                maxLength: 63
                            matchExpressions:
                              type: array
                              description: Label selector requirements that must all match.
                              maxItems: 32
                              x-kubernetes-list-type: atomic
                              items:
                                type: object
                                description: A label selector requirement.
                                required: [key, operator]
                                properties:
                                  key:
                                    type: string
                                    description: Key of the label.
                                    maxLength: 317
                                  operator:
                                    type: string
                                    description: Operator used to compare the label with the values.
                                    enum: [In, NotIn, Exists, DoesNotExist]
                                  values:
                                    type: array
                                    description: >-
                                      Values for the In and NotIn operators. Omit them for Exists and DoesNotExist.
                                    maxItems: 64
                                    x-kubernetes-list-type: atomic
                                    items:
                                      type: string
                                      description: A label value to compare with.
                                      maxLength: 63
                        ipBlock:
                          type: object
                          description: Selects an IP address range. Cannot be combined with a selector.
                          required: [cidr]
                          properties:
                            cidr:
                              type: string
                              description: Address range in CIDR notation, such as 10.0.0.0/8.
                              maxLength: 49
                            except:
                              type: array
                              description: Address ranges to exclude from cidr.
                              maxItems: 32
                              x-kubernetes-list-type: atomic
                              items:
                                type: string
                                description: Address range in CIDR notation.
                                maxLength: 49
              service:
                type: object
                description: Settings for the anvilmq Service.
                properties:
                  annotations:
                    type: object
                    description: Annotations of the Service.
                    maxProperties: 64
                    additionalProperties:
                      type: string
                      description: Value of the annotation.
                      maxLength: 4096
              serviceAccount:
                type: object
                description: Settings for the anvilmq ServiceAccount. Changing them restarts the broker.
                properties:
                  annotations:
                    type: object
                    description: Annotations of the ServiceAccount, such as eks.amazonaws.com/role-arn.
                    maxProperties: 64
                    additionalProperties:
                      type: string
                      description: Value of the annotation.
                      maxLength: 4096
              commonLabels:
                type: object
                description: >-
                  Labels for every object that the operator creates for this Broker, in addition to those in
                  brokerDefaults in the Helm chart. They cannot override the labels that the operator sets. Changing them
                  restarts the broker, and does not affect an existing volume claim.
                maxProperties: 64
                additionalProperties:
                  type: string
                  description: Value of the label.
                  maxLength: 63
              dashboard:
                type: object
                description: Web dashboard for this broker. Users sign in with a broker token.
                x-kubernetes-validations:
                - rule: '!has(self.tokenHeader) || has(self.trustedProxies)'
                  message: tokenHeader requires trustedProxies
                - rule: '!has(self.groupTokens) || has(self.trustedProxies)'
                  message: groupTokens requires trustedProxies
                - rule: '!has(self.api) || !self.api || (has(self.enabled) && self.enabled)'
                  message: api requires enabled, because the dashboard's pod serves the API
                properties:
                  enabled:
                    type: boolean
                    description: >-
                      Runs the dashboard in its own pod, behind port 8080 of the anvilmq-dashboard Service. Defaults to
                      false.
                  api:
                    type: boolean
                    description: >-
                      Serves the HTTP API under /api/v1, so that webhooks can start jobs and pipelines. It requires
                      enabled. Defaults to false.
                  logUrl:
                    type: string
                    maxLength: 4096
                    pattern: '^https?://[^/?#{}\s]+[/?#]\S*$'
                    description: >-
                      Links each job to your log viewer, such as `https://logs.example.com/?pod={pod}`. The URL can
                      contain {job}, {queue}, {pod}, {start}, {end}, {start_ms} and {end_ms}.
                  allowAnonymous:
                    type: boolean
                    description: >-
                      Allows full access without signing in when auth.mode is None. It is required in that mode, and has
                      no effect otherwise. Defaults to false.
                  allowedHosts:
                    type: array
                    description: >-
                      Host names that browsers use to reach the dashboard, such as the host of an Ingress. The Service's
                      names, localhost and IP addresses are always allowed.
                    maxItems: 16
                    x-kubernetes-list-type: set
                    items:
                      type: string
                      description: A host name without a scheme or port, such as jobs.example.com or *.example.com.
                      maxLength: 253
                      pattern: ^(\*\.)?[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                  basePath:
                    type: string
                    description: Path prefix under which an Ingress serves the dashboard, such as /anvilmq.
                    maxLength: 256
                    pattern: ^(/[A-Za-z0-9_~-][A-Za-z0-9._~-]*)+$
                  trustedProxies:
                    type: array
                    description: Networks of authenticating proxies that send each user's token or groups in a header.
                    minItems: 1
                    maxItems: 16
                    x-kubernetes-list-type: set
                    items:
                      type: string
                      description: A network in CIDR notation, such as 10.0.3.0/24.
                      maxLength: 49
                      format: cidr
                  groupsHeader:
                    type: string
                    description: Header in which a trusted proxy lists the user's groups. Defaults to X-Forwarded-Groups.
                    maxLength: 128
                    pattern: ^[A-Za-z0-9-]+$
                  groupTokens:
                    type: array
                    description: Tokens for the groups that a trusted proxy reports. The first match applies.
                    maxItems: 32
                    x-kubernetes-list-type: atomic
                    items:
                      type: object
                      description: A group and its token.
                      required: [group, secretName]
                      properties:
                        group:
                          type: string
                          description: Name of the group.
                          maxLength: 256
                          pattern: ^[^,$\x00-\x1f]+$
                        secretName:
                          type: string
                          description: Secret whose `token` key holds the group's token, such as anvilmq-viewer.
                          minLength: 1
                          maxLength: 253
                  tokenHeader:
                    type: string
                    description: Header in which a trusted proxy sends the token. Defaults to Authorization.
                    maxLength: 128
                    pattern: ^[A-Za-z0-9-]+$
                  resources:
                    description: >-
                      Resource requests and limits for the dashboard container. By default, it requests 50m of CPU and
                      96Mi of memory, and is limited to 256Mi of memory.
                    type: object
                    properties:
                      requests:
                        type: object
                        description: Resources to reserve for the container, such as cpu and memory.
                        maxProperties: 16
                        additionalProperties:
                          description: A quantity, such as 500m or 1Gi.
                          anyOf:
                          - type: integer
                          - type: string
                          x-kubernetes-int-or-string: true
                          maxLength: 32
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                      limits:
                        type: object
                        description: Maximum resources that the container can use, such as cpu and memory.
                        maxProperties: 16
                        additionalProperties:
                          description: A quantity, such as 500m or 1Gi.
                          anyOf:
                          - type: integer
                          - type: string
                          x-kubernetes-int-or-string: true
                          maxLength: 32
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
          status:
            type: object
            description: Most recently observed state. Populated by the operator.
            # Helm and Flux consider a resource without an observedGeneration to be ready.
            default: {observedGeneration: -1}
            properties:
              notice:
                type: object
                description: What the operator last reported in a notice.
                properties:
                  time:
                    type: string
                    format: date-time
                    description: Time when a problem was last reported or repeated.
                    maxLength: 64
                  reasons:
                    description: The problems that have been reported since the last recovery.
                    type: array
                    maxItems: 32
                    x-kubernetes-list-type: atomic
                    items:
                      type: string
                      description: The reason of a condition.
                      maxLength: 64
                  test:
                    type: string
                    description: The value of the anvilmq.io/test-notice annotation for which a notice was sent.
                    maxLength: 64
                  upgrade:
                    type: string
                    description: Time of the latest failed upgrade for which a notice was sent.
                    maxLength: 64
                  data:
                    type: string
                    description: The reason and the database of the latest loss of data for which a notice was sent.
                    maxLength: 128
                  hold:
                    type: string
                    description: Time of the latest hold after a restore for which a notice was sent.
                    maxLength: 64
                  backup:
                    type: string
                    description: Start of the latest series of failed backups for which a notice was sent.
                    maxLength: 64
                  upgradeBackup:
                    type: string
                    description: Time of the latest change of image whose failed backup was reported in a notice.
                    maxLength: 64
                  certificate:
                    type: string
                    description: Expiry time of the latest expiring certificate for which a notice was sent.
                    maxLength: 64
                  problems:
                    type: array
                    description: The entries of the broker's list of problems that have been reported and have not ended.
                    maxItems: 500
                    items:
                      type: object
                      required: [subjectType, kind, reportedAtMs]
                      properties:
                        subjectType:
                          type: string
                          description: Broker, Queue, Scheduler or Flow.
                          maxLength: 64
                        name:
                          type: string
                          description: Name of the queue or the scheduler, or ID of the flow.
                          maxLength: 512
                        kind:
                          type: string
                          description: Kind of the problem, such as FailedJobs.
                          maxLength: 64
                        reportedAtMs:
                          type: integer
                          format: int64
                          description: Unix time in milliseconds of the latest notice.
                          minimum: 0
                          maximum: 9007199254740991
                        latestAtMs:
                          type: integer
                          format: int64
                          description: Unix time in milliseconds of the latest failed job that was reported, or 0.
                          minimum: 0
                          maximum: 9007199254740991
                  error:
                    type: string
                    description: Why the namespace's notices cannot be sent, if they cannot.
                    maxLength: 1024
              readyGeneration:
                type: integer
                format: int64
                description: Most recent metadata.generation with which the Broker was ready and had no change pending.
                minimum: 1
                maximum: 9007199254740991
              observedGeneration:
                type: integer
                format: int64
                description: Most recent metadata.generation that the operator has observed, or -1 if there is none.
                minimum: -1
              reason:
                type: string
                description: >-
                  Reason of the condition that most needs attention. If there is none, it is InternalErrors if there are
                  failingCalls, UpgradeFailed after a failed upgrade,
                  RestoreHeld during a restore's hold, BackupFailed after a failed backup, and otherwise Available.
                maxLength: 128
              database:
                type: object
                description: The database that the broker last served.
                properties:
                  id:
                    type: string
                    description: ID of the database. A new database or a restore changes it.
                    maxLength: 64
                  reason:
                    type: string
                    description: The reason that the DataIntact condition gives for this database.
                    maxLength: 128
                  message:
                    type: string
                    description: Where the database came from, if it was restored or replaced.
                    maxLength: 1024
                  checking:
                    type: boolean
                    description: Whether the backup location has yet to be searched for another database's backups.
              restore:
                type: object
                description: The latest restore that `kubectl anvilmq restore` has requested.
                properties:
                  id:
                    type: string
                    description: ID of the request. The previous database is kept on the volume as replaced/ID.
                    maxLength: 63
                  backup:
                    type: string
                    description: File name of the backup, or the name of a replaced database.
                    maxLength: 255
                  image:
                    type: string
                    description: Image that restores and then serves the data.
                    maxLength: 512
                  hold:
                    type: boolean
                    description: Whether the restored broker stays on hold after its resources have been applied.
                  phase:
                    type: string
                    enum: [Verifying, Stopping, Restoring, Starting, BackingUp, Completed, Refused, Failed]
                    description: Progress of the restore. Refused means that the data is unchanged.
                  time:
                    type: string
                    format: date-time
                    description: Time when the phase or the latest attempt began.
                    maxLength: 64
                  message:
                    type: string
                    description: The current step, the result, or why the restore was refused.
                    maxLength: 1024
                  attempts:
                    type: integer
                    format: int32
                    description: Number of pods that have been created, until the last one is deleted.
                    minimum: 0
                    maximum: 100
              backupFailureTime:
                type: string
                format: date-time
                description: Time since which backups have been failing. It is absent after a successful backup.
                maxLength: 64
              pausedQueues:
                type: array
                description: The first 100 queues that stay paused although the Queue resource that paused them has been deleted.
                maxItems: 100
                items:
                  type: string
                  maxLength: 512
              failingCalls:
                type: array
                description: >-
                  Contains sessions or adds if five worker sessions, or five adds, have failed with internal errors in the
                  last five minutes.
                maxItems: 8
                items:
                  type: string
                  maxLength: 64
              expiringCertificate:
                type: object
                description: >-
                  A certificate of the broker that has less than 14 days and less than a sixth of its lifetime left.
                  It is absent once the certificate has been renewed.
                properties:
                  name:
                    type: string
                    description: Which certificate it is. One of tls, tls_ca, tls_client_ca, link and link_ca.
                    maxLength: 64
                  expiryTime:
                    type: string
                    format: date-time
                    description: Time when the certificate expires.
                    maxLength: 64
              restoreHoldTime:
                type: string
                format: date-time
                description: Time when a restore put the broker on hold. It is absent once the broker has been resumed.
                maxLength: 64
              endpoint:
                type: string
                description: In-cluster address of the broker, as host:port.
                maxLength: 512
              binding:
                type: object
                description: Reference to the Secret that workloads mount to connect to the broker.
                properties:
                  name:
                    type: string
                    description: Name of the Secret that contains the broker's address and token.
                    maxLength: 253
              version:
                type: string
                description: Version reported by the running broker.
                maxLength: 128
              image:
                type: string
                description: Image that the broker pod is configured to run.
                maxLength: 1024
              upgrade:
                type: object
                description: The Broker's turn in the upgrade to the default image and settings, once that turn has started.
                required: [image, phase, time]
                properties:
                  image:
                    type: string
                    description: Image that the Broker gets in this turn. It is empty if the Broker does not follow the default image.
                    maxLength: 1024
                  phase:
                    type: string
                    description: Current step or result. A failed turn succeeds if the broker becomes ready later.
                    enum: [BackingUp, Restarting, Succeeded, Failed]
                  time:
                    type: string
                    format: date-time
                    description: Time when the turn entered this phase.
                    maxLength: 64
                  defaults:
                    type: array
                    description: The fields of brokerDefaults that this turn changes, each with a hash of its new value.
                    maxItems: 64
                    x-kubernetes-list-type: atomic
                    items:
                      type: string
                      description: A field and a hash, as FIELD=HASH.
                      maxLength: 128
              defaults:
                type: string
                description: The values of brokerDefaults with which the broker was last up to date, as JSON.
                maxLength: 262144
              schemas:
                type: array
                description: The schema version that the broker reported with each of its latest images, newest first.
                maxItems: 5
                x-kubernetes-list-type: atomic
                items:
                  type: object
                  description: An image and its schema version.
                  required: [image, version]
                  properties:
                    image:
                      type: string
                      description: Image that the broker ran.
                      maxLength: 1024
                    version:
                      type: integer
                      format: int32
                      description: Version of the database's schema. An image cannot open a database with a higher one.
                      minimum: 1
                      maximum: 2147483647
              refusedImage:
                type: string
                description: The default image, if it was too old for the database and the broker has returned to its previous one.
                maxLength: 1024
              imageChanges:
                type: array
                description: The latest changes of the image, newest first, each with the backup that preceded it.
                maxItems: 4
                x-kubernetes-list-type: atomic
                items:
                  type: object
                  description: One change of the image.
                  required: [previousImage, image, time]
                  properties:
                    previousImage:
                      type: string
                      description: Image before the change, which can open the backup.
                      maxLength: 1024
                    image:
                      type: string
                      description: Image after the change.
                      maxLength: 1024
                    time:
                      type: string
                      format: date-time
                      description: Time when the change started.
                      maxLength: 64
                    backup:
                      type: string
                      description: File name of the backup, which `kubectl anvilmq restore` accepts.
                      maxLength: 255
                    message:
                      type: string
                      description: Why there is no backup.
                      maxLength: 1024
                    backupFailed:
                      type: boolean
                      description: Whether a backup was requested, but failed or did not finish in time.
                    applied:
                      type: boolean
                      description: Whether the broker's workload has been given the image.
              store:
                type: string
                description: Store that currently holds the jobs.
                enum: [Volume, Postgres]
              readyReplicas:
                type: integer
                format: int32
                description: Number of replicas that are accepting connections. Reported only on PostgreSQL.
                minimum: 0
                maximum: 2147483647
              lostNode:
                type: string
                description: Name of the node that holds the broker's volume and is not responding, if any.
                maxLength: 253
              leader:
                type: string
                description: Name of the pod that writes to PostgreSQL. It is absent while there is no leader.
                maxLength: 253
              epoch:
                type: integer
                format: int64
                description: Number that increases each time a leader is elected.
                minimum: 0
                maximum: 9007199254740991
              migration:
                type: object
                description: State of the migration that spec.storage.postgres requests.
                properties:
                  target:
                    type: string
                    description: Store that the data is moved to.
                    enum: [Volume, Postgres]
                  phase:
                    type: string
                    description: Current step. The broker keeps running during Checking. A failed step is retried.
                    enum: [Checking, Stopping, Copying, Verifying, Failed, Completed]
                  progress:
                    type: string
                    description: Rows processed in the current step, such as 500/2000.
                    maxLength: 64
              dashboard:
                type: object
                description: State of the dashboard, if it is enabled.
                properties:
                  url:
                    type: string
                    description: In-cluster URL of the dashboard.
                    maxLength: 512
                  ready:
                    type: boolean
                    description: Whether the dashboard's pod is ready.
              storage:
                type: object
                description: Current state of the volume.
                properties:
                  requested:
                    type: string
                    description: Requested size of the volume.
                    maxLength: 32
                  capacity:
                    type: string
                    description: Actual size of the volume.
                    maxLength: 32
              backup:
                type: object
                description: State of backups, which is refreshed about once a minute.
                properties:
                  lastSuccessTime:
                    type: string
                    format: date-time
                    description: Time when the last successful backup started.
                    maxLength: 64
                  lastBackup:
                    type: string
                    description: File name of the last successful backup, which `kubectl anvilmq restore` accepts.
                    maxLength: 255
                  nextTime:
                    type: string
                    format: date-time
                    description: Time of the next scheduled backup.
                    maxLength: 64
                  error:
                    type: string
                    description: Error from the most recent backup. It is absent if that backup succeeded.
                    maxLength: 2048
              conditions:
                description: >-
                  The Ready, Reconciling, Stalled, Suspended, Reachable, UpToDate and DataIntact conditions, and
                  DatabaseAvailable on PostgreSQL.
                type: array
                maxItems: 16
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [type]
                items:
                  type: object
                  description: A condition describes one aspect of the resource's current state.
                  required: [type, status, lastTransitionTime, reason, message]
                  properties:
                    type:
                      type: string
                      description: Type of the condition.
                      minLength: 1
                      maxLength: 316
                    status:
                      type: string
                      description: Status of the condition.
                      enum: ['True', 'False', Unknown]
                    observedGeneration:
                      type: integer
                      format: int64
                      description: The metadata.generation that the condition is based on.
                      minimum: 0
                    lastTransitionTime:
                      type: string
                      format: date-time
                      description: Time when the condition last changed its status.
                      maxLength: 64
                    reason:
                      type: string
                      description: Machine-readable reason for the status.
                      minLength: 1
                      maxLength: 128
                      pattern: ^[A-Za-z][A-Za-z0-9]*$
                    message:
                      type: string
                      description: Human-readable explanation of the status, with a suggested fix where applicable.
                      maxLength: 32768
