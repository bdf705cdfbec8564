{{- /* Generated from crds/workerpools.yaml by tools/crds.py. */ -}}
{{- if and .Values.crds.install (ne (toString .Values.workerPools) "false") }}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
  name: workerpools.anvilmq.io
spec:
  group: anvilmq.io
  scope: Namespaced
  names:
    kind: WorkerPool
    listKind: WorkerPoolList
    plural: workerpools
    singular: workerpool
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
      description: Whether the pool can run jobs.
    - name: Reason
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].reason
      description: Why the pool is ready or not.
    - name: Workers
      type: string
      jsonPath: .status.workers
      description: Ready and desired replicas.
    - name: Active
      type: integer
      jsonPath: .status.activeJobs
      description: Number of running jobs.
    - name: Demand
      type: integer
      jsonPath: .status.demand
      description: Number of jobs that are running or could start now.
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    schema:
      openAPIV3Schema:
        type: object
        description: >-
          WorkerPool runs workers for a set of queues and scales them with demand. It runs either your own worker image,
          or handlers that turn each job into a pod or an HTTP request.
        required: [spec]
        x-kubernetes-validations:
        - rule: size(self.metadata.name) <= 40 && !self.metadata.name.contains('.')
          message: the name must have at most 40 characters and no dots; change metadata.name
        properties:
          spec:
            type: object
            description: Desired state of the pool. Set exactly one of app, command and handlers.
            required: [queues]
            x-kubernetes-validations:
            - rule: '[has(self.app), has(self.command), has(self.handlers)].exists_one(x, x)'
              message: set exactly one of app, command and handlers
            - rule: has(self.handlers) || size(self.queues) <= 64
              fieldPath: .queues
              message: a worker can serve at most 64 queues; split the pool
            - rule: has(self.handlers) || has(self.image)
              fieldPath: .image
              message: app and command need an image; set image
            - rule: '!has(self.handlers) || !has(self.image)'
              fieldPath: .image
              message: a pool with handlers has no image of its own; set the image in each handler's pod
            - rule: >-
                !has(self.handlers) || !has(self.replicas) || !has(self.replicas.min) || self.replicas.min > 0 ||
                !self.handlers.exists(h, has(h.pod))
              fieldPath: .replicas.min
              message: pod handlers need a runner to clean up their pods; set replicas.min to at least 1
            properties:
              queues:
                type: array
                description: Queues to process. Demand is counted per queue, so pools should not share a queue.
                minItems: 1
                maxItems: 1000
                x-kubernetes-list-type: set
                items:
                  type: string
                  description: Name of a queue.
                  maxLength: 128
                  pattern: ^[A-Za-z0-9_][A-Za-z0-9_.:-]{0,127}$
              image:
                type: string
                description: Image of the workers. Required with app or command.
                minLength: 1
                maxLength: 512
              imagePullPolicy:
                type: string
                description: Pull policy for the worker's image. Defaults to the Kubernetes default.
                enum: [Always, IfNotPresent, Never]
              imagePullSecrets:
                type: array
                description: Secrets that are used to pull the image of the worker or runner.
                maxItems: 16
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name]
                items:
                  type: object
                  description: Reference to a Secret in the pool's namespace.
                  required: [name]
                  properties:
                    name:
                      type: string
                      description: Name of the Secret.
                      minLength: 1
                      maxLength: 253
              app:
                type: string
                description: >-
                  Import path of a Python app, such as shop.reports:app. The pool runs it with `anvilmq worker run`, so
                  the image must have the anvilmq package.
                maxLength: 256
                pattern: ^[A-Za-z_][A-Za-z0-9_.]*:[A-Za-z_][A-Za-z0-9_]*$
              command:
                type: array
                description: >-
                  Command that starts a worker in any language. It must process the pool's queues, and finish its jobs
                  and exit on SIGTERM.
                minItems: 1
                maxItems: 64
                x-kubernetes-list-type: atomic
                items:
                  type: string
                  description: The program or one of its arguments.
                  maxLength: 16384
              handlers:
                type: array
                description: Handlers that need no SDK. Each one serves one job name.
                minItems: 1
                maxItems: 1000
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name]
                items:
                  type: object
                  description: A handler. Set exactly one of pod and http.
                  required: [name]
                  x-kubernetes-validations:
                  - rule: has(self.pod) != has(self.http)
                    message: set exactly one of pod and http
                  - rule: has(self.owner) || !has(self.workspace)
                    message: only a FlowTemplate can have a workspace; move the pod into one of its steps
                  - rule: has(self.pod) || !has(self.resultFrom)
                    message: resultFrom needs a pod
                  - rule: has(self.pod) || !has(self.memoryGrowth)
                    message: memoryGrowth needs a pod
                  - rule: >-
                      has(self.pod) ||
                      !(has(self.permanentExitCodes) || has(self.startTimeoutSeconds) || has(self.ttlSecondsAfterFinished))
                    message: permanentExitCodes, startTimeoutSeconds and ttlSecondsAfterFinished apply only to pod handlers
                  - rule: >-
                      has(self.pod) || !(has(self.activeDeadlineSeconds) || has(self.maxDisruptions) ||
                      has(self.lostPodTimeoutSeconds) || has(self.podHistory))
                    message: activeDeadlineSeconds, maxDisruptions, lostPodTimeoutSeconds and podHistory apply only to pod handlers
                  properties:
                    name:
                      type: string
                      description: Name of the jobs that this handler runs.
                      maxLength: 128
                      pattern: ^[^\x00-\x1f\x7f]+$
                    pod:
                      description: >-
                        Pod template, as in a CronJob. Each attempt runs as one Kubernetes Job, which also gets the
                        template's labels. restartPolicy is always Never. In env values, $(data.FIELD) is replaced by
                        a field of the payload.
                      type: object
                      required: [spec]
                      properties:
                        metadata:
                          type: object
                          description: Labels and annotations of each pod.
                          maxProperties: 16
                          x-kubernetes-preserve-unknown-fields: true
                        spec:
                          type: object
                          description: A pod spec. The operator validates it and reports errors in the status.
                          maxProperties: 64
                          x-kubernetes-preserve-unknown-fields: true
                    http:
                      description: Sends each job's payload in an HTTP request.
                      type: object
                      x-kubernetes-validations:
                      - rule: has(self.url) != has(self.urlFrom)
                        message: set exactly one of url and urlFrom
                      properties:
                        urlFrom:
                          type: object
                          description: Source of a secret URL, such as the webhook of a chat. Errors do not show it.
                          required: [secretName]
                          properties:
                            secretName:
                              type: string
                              description: Secret in the same namespace that has the URL as its key url.
                              minLength: 1
                              maxLength: 253
                        url:
                          type: string
                          description: URL of the request. Redirects are not followed.
                          maxLength: 2048
                          pattern: ^https?://[^\s/?#]+([/?][^\s]*)?$
                        headers:
                          type: object
                          description: Additional request headers.
                          maxProperties: 32
                          additionalProperties:
                            type: string
                            description: Value of the header.
                            maxLength: 4096
                        method:
                          type: string
                          description: Method of the request. Defaults to POST. A GET request has no body.
                          enum: [POST, PUT, PATCH, DELETE, GET]
                        retryStatuses:
                          type: array
                          description: Statuses to retry in addition to 408, 425 and 5xx, such as 401 or 404.
                          maxItems: 200
                          x-kubernetes-list-type: set
                          items:
                            type: integer
                            format: int32
                            description: An HTTP status.
                            minimum: 300
                            maximum: 499
                        headersFrom:
                          type: object
                          description: Source of secret request headers, such as Authorization.
                          required: [secretName]
                          properties:
                            secretName:
                              type: string
                              description: Secret in the same namespace. Each of its keys becomes a header.
                              minLength: 1
                              maxLength: 253
                    maxAttempts:
                      type: integer
                      format: int32
                      description: Maximum number of attempts for jobs that do not set their own. Overrides the queue's default.
                      minimum: 1
                      maximum: 1000
                    attemptTimeoutSeconds:
                      type: integer
                      format: int64
                      description: Maximum duration of an attempt for jobs that do not set their own. Overrides the queue's default.
                      minimum: 1
                      maximum: 604800
                    permanentExitCodes:
                      description: Exit codes that fail the job even if it has attempts left.
                      type: array
                      maxItems: 255
                      x-kubernetes-list-type: set
                      items:
                        type: integer
                        format: int32
                        description: An exit code.
                        minimum: 1
                        maximum: 255
                    startTimeoutSeconds:
                      type: integer
                      format: int64
                      description: >-
                        Fails the attempt if its pod has not started after this long. Use 0 to wait indefinitely.
                        Defaults to 300, not counting the time until Kueue admits the Job.
                      minimum: 0
                      maximum: 604800
                    ttlSecondsAfterFinished:
                      type: integer
                      format: int64
                      description: How long to keep a finished Kubernetes Job and its pod. Defaults to 600.
                      minimum: 0
                      maximum: 2592000
                    activeDeadlineSeconds:
                      type: integer
                      format: int64
                      description: >-
                        Maximum duration of all attempts of a pod's job together, from the start of the first. The
                        job then fails permanently.
                      minimum: 1
                      maximum: 315360000
                    maxDisruptions:
                      type: integer
                      format: int64
                      description: >-
                        Number of evicted, preempted or deleted pods that an attempt replaces before it fails.
                        Defaults to 10. To run a pod at most once, use 0 with one attempt.
                      minimum: 0
                      maximum: 999
                    lostPodTimeoutSeconds:
                      type: integer
                      format: int64
                      description: >-
                        How long to wait for a pod after its deletion deadline before its node is considered lost.
                        Use 0 to wait until it has terminated. Defaults to 60.
                      minimum: 0
                      maximum: 604800
                    memoryGrowth:
                      description: Gives a container more memory in its next attempt after it was killed for using too much.
                      type: object
                      required: [max]
                      properties:
                        factorPercent:
                          type: integer
                          format: int32
                          description: Memory of the next attempt, as a percentage of what the killed container had. Defaults to 200.
                          minimum: 110
                          maximum: 1000
                        max:
                          type: string
                          description: Largest memory limit that the growth sets, such as 8Gi.
                          maxLength: 32
                          pattern: ^[1-9][0-9]*(\.[0-9]+)?([MGT]i?)$
                    resultFrom:
                      type: string
                      description: >-
                        Source of a pod's result. LastLine is the last line that the first container printed, which must be
                        JSON. LastLineText is that line as a string. Fields is an object made from the lines
                        NAME=TEXT and NAME:=JSON in the file $ANVILMQ_RESULT_FILE. Defaults to TerminationMessage.
                      enum: [TerminationMessage, LastLine, LastLineText, Fields]
                    podHistory:
                      description: Keeps finished Jobs by count instead of by ttlSecondsAfterFinished.
                      type: object
                      properties:
                        succeeded:
                          type: integer
                          format: int64
                          description: Number of succeeded Jobs to keep. Defaults to 3.
                          minimum: 0
                          maximum: 1000
                        failed:
                          type: integer
                          format: int64
                          description: Number of failed Jobs to keep. Defaults to 1.
                          minimum: 0
                          maximum: 1000
                        ttlSeconds:
                          type: integer
                          format: int64
                          description: Also deletes a Job this long after it finished.
                          minimum: 0
                          maximum: 315360000
                    queues:
                      type: array
                      description: The pool's queues on which this handler serves its job name. Defaults to all of them.
                      minItems: 1
                      maxItems: 64
                      x-kubernetes-list-type: set
                      items:
                        type: string
                        description: Name of a queue.
                        maxLength: 128
                    hasDefaultStartTimeout:
                      type: boolean
                      description: >-
                        Whether startTimeoutSeconds is the default of the handler's resource. The operator sets this in its own pool.
                    allowedNames:
                      description: >-
                        The allowedNames of the handler's FlowTemplate. The operator sets this in its own pool.
                      type: object
                      properties:
                        images:
                          type: array
                          description: Images. Each pattern is either * or starts with a literal registry host.
                          minItems: 1
                          maxItems: 64
                          x-kubernetes-list-type: atomic
                          items:
                            type: string
                            description: A name, in which * matches any text.
                            minLength: 1
                            maxLength: 512
                            pattern: '^(\*|(localhost|[^*/]*[.:][^*/]*)/.+)$'
                        secrets:
                          type: array
                          description: Names of Secrets.
                          minItems: 1
                          maxItems: 64
                          x-kubernetes-list-type: atomic
                          items:
                            type: string
                            description: A name, in which * matches any text.
                            minLength: 1
                            maxLength: 512
                        configMaps:
                          type: array
                          description: Names of ConfigMaps.
                          minItems: 1
                          maxItems: 64
                          x-kubernetes-list-type: atomic
                          items:
                            type: string
                            description: A name, in which * matches any text.
                            minLength: 1
                            maxLength: 512
                        claims:
                          type: array
                          description: Names of PersistentVolumeClaims.
                          minItems: 1
                          maxItems: 64
                          x-kubernetes-list-type: atomic
                          items:
                            type: string
                            description: A name, in which * matches any text.
                            minLength: 1
                            maxLength: 512
                        serviceAccounts:
                          type: array
                          description: Names of service accounts.
                          minItems: 1
                          maxItems: 64
                          x-kubernetes-list-type: atomic
                          items:
                            type: string
                            description: A name, in which * matches any text.
                            minLength: 1
                            maxLength: 512
                        nodes:
                          type: array
                          description: Values of node selectors, node affinity and tolerations.
                          minItems: 1
                          maxItems: 64
                          x-kubernetes-list-type: atomic
                          items:
                            type: string
                            description: A name, in which * matches any text.
                            minLength: 1
                            maxLength: 512
                        labels:
                          type: array
                          description: Values of the pod's labels.
                          minItems: 1
                          maxItems: 64
                          x-kubernetes-list-type: atomic
                          items:
                            type: string
                            description: A name, in which * matches any text.
                            minLength: 1
                            maxLength: 512
                    workspace:
                      type: object
                      description: The workspace of the handler's FlowTemplate. The operator sets this in its own pool.
                      properties:
                        size:
                          type: string
                          description: >-
                            Size of the volume, such as 5Gi or $(params.size). The outermost template that sets it also chooses
                            the storage class, the access mode and keepFailedSeconds.
                          maxLength: 128
                          pattern: ^([0-9]+(\.[0-9]+)?|\$\(params\.[A-Za-z0-9_]+\))([KMGTPE]i|[kMGTPE])?$
                        storageClassName:
                          type: string
                          description: Storage class of the volume. Defaults to the cluster's default class.
                          maxLength: 253
                        accessMode:
                          type: string
                          description: With ReadWriteOnce, the default, pods that run at the same time share a node.
                          enum: [ReadWriteOnce, ReadWriteMany]
                        mountPath:
                          type: string
                          description: Path of the volume in each container. Defaults to /workspace.
                          maxLength: 1024
                          pattern: ^/[^:]+$
                        private:
                          type: boolean
                          description: >-
                            Gives each run of this template its own volume, also as a step or an item of another template. The
                            templates inside it share that volume. Requires size.
                        keepFailedSeconds:
                          type: integer
                          format: int64
                          description: How long to keep the volume for a retry after a failure or a cancellation. Defaults to 86,400.
                          minimum: 0
                          maximum: 315360000
                    owner:
                      type: object
                      description: The JobScheduler or FlowTemplate that defines the handler. The operator sets this in its own pool.
                      required: [kind, name, uid]
                      properties:
                        kind:
                          type: string
                          description: Kind of the resource.
                          enum: [JobScheduler, FlowTemplate]
                        name:
                          type: string
                          description: Name of the resource.
                          maxLength: 253
                        uid:
                          type: string
                          description: UID of the resource.
                          maxLength: 64
              readsRevisions:
                type: boolean
                description: Gives a runner without pods access to Kubernetes, for pinned runs. The operator sets this in its own pool.
              concurrency:
                type: integer
                format: int32
                description: Maximum number of jobs that each replica runs at once. Defaults to 8.
                minimum: 1
                maximum: 1000
              replicas:
                type: object
                description: Limits for scaling. Equal values fix the size. By default, the pool has one replica.
                x-kubernetes-validations:
                - rule: '!has(self.min) || !has(self.max) || self.min <= self.max'
                  message: min is greater than max; lower min or raise max
                properties:
                  min:
                    type: integer
                    format: int32
                    description: Minimum number of replicas. Use 0 to stop an idle pool. Defaults to 1.
                    minimum: 0
                    maximum: 1000
                  max:
                    type: integer
                    format: int32
                    description: Maximum number of replicas. Defaults to min, or to 1 if min is 0.
                    minimum: 1
                    maximum: 1000
                  scaleDownSeconds:
                    type: integer
                    format: int64
                    description: How long demand must stay lower before the pool scales down. Defaults to 300.
                    minimum: 0
                    maximum: 86400
              graceSeconds:
                type: integer
                format: int64
                description: >-
                  How long a stopping replica can take to finish its running jobs. Defaults to 3,600. A runner that has
                  only pod handlers hands its pods over instead, and takes at most 120.
                minimum: 10
                maximum: 604800
              tokenSecretName:
                type: string
                description: Secret whose `token` key contains the workers' broker token. Defaults to anvilmq-binding.
                minLength: 1
                maxLength: 253
              env:
                type: array
                description: Environment variables of the worker or runner, as in a container. Handler pods do not get them.
                maxItems: 256
                x-kubernetes-list-type: atomic
                items:
                  type: object
                  description: An environment variable.
                  required: [name]
                  properties:
                    name:
                      type: string
                      description: Name of the variable.
                      minLength: 1
                      maxLength: 256
                    value:
                      type: string
                      description: Value of the variable.
                      maxLength: 32768
                    valueFrom:
                      type: object
                      description: Source of the value, such as secretKeyRef, as in a container.
                      maxProperties: 1
                      x-kubernetes-preserve-unknown-fields: true
              resources:
                description: Resource requests and limits for the worker or runner container.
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
              podTemplate:
                type: object
                description: >-
                  Overlay for the pod of the worker or runner, whose container is named worker. Maps are merged. Lists
                  whose items have names, such as containers and volumes, are merged by name. Other lists are replaced.
                properties:
                  metadata:
                    type: object
                    description: Labels and annotations of the pod.
                    maxProperties: 16
                    x-kubernetes-preserve-unknown-fields: true
                  spec:
                    type: object
                    description: A pod spec. The operator validates it and reports errors in the pool's status.
                    maxProperties: 64
                    x-kubernetes-preserve-unknown-fields: true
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
                  upgrade:
                    type: string
                    description: Identifies the latest failed upgrade for which a notice was sent.
                    maxLength: 64
              readyGeneration:
                type: integer
                format: int64
                description: Most recent metadata.generation with which the pool was ready and had no change pending.
                minimum: 1
                maximum: 9007199254740991
              observedGeneration:
                type: integer
                format: int64
                description: Most recent metadata.generation that the operator has observed, or -1 if there is none.
                minimum: -1
              replicas:
                type: integer
                format: int64
                description: Desired number of replicas.
                minimum: 0
                maximum: 1000000000000
              readyReplicas:
                type: integer
                format: int64
                description: Number of replicas that are ready.
                minimum: 0
                maximum: 1000000000000
              workers:
                type: string
                description: Ready and desired replicas, such as 2/3.
                maxLength: 32
              activeJobs:
                type: integer
                format: int64
                description: Number of running jobs in the pool's queues. Unset on the operator's own pool.
                minimum: 0
                maximum: 1000000000000
              demand:
                type: integer
                format: int64
                description: >-
                  Number of jobs in the pool's queues that are running or could start now. Unset on the operator's own
                  pool, which does not scale.
                minimum: 0
                maximum: 1000000000000
              warnings:
                type: array
                description: Likely mistakes in the handlers, such as a reference that reaches a pod as text.
                maxItems: 256
                x-kubernetes-list-type: atomic
                items:
                  type: string
                  description: A warning, with the field that it is about.
                  maxLength: 32768
              conditions:
                description: The Ready, Reconciling, Stalled and UpToDate conditions of the pool.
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
{{- end }}
