{{- /* Generated from crds/queues.yaml by tools/crds.py. */ -}}
{{- if .Values.crds.install }}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
  name: queues.anvilmq.io
spec:
  group: anvilmq.io
  scope: Namespaced
  names:
    kind: Queue
    listKind: QueueList
    plural: queues
    singular: queue
    categories: [anvilmq]
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Max-Active
      type: integer
      jsonPath: .spec.maxActive
      description: Maximum number of running jobs.
    - name: Rate
      type: integer
      jsonPath: .spec.rateLimit.max
      description: Number of jobs that can start per rate limit window.
    - name: Window
      type: integer
      jsonPath: .spec.rateLimit.windowSeconds
      description: Length of the rate limit window, in seconds.
    - name: Ready
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      description: Whether the latest spec has been applied to the broker.
    - name: Reason
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].reason
      description: Why the resource is ready or not.
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    - name: Problem
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].message
      description: Why the resource is not ready.
    schema:
      openAPIV3Schema:
        type: object
        description: >-
          Queue declares the limits, default job options and retention of a queue in the namespace's broker. A queue
          does not need this resource unless you want to change its settings.
        required: [spec]
        x-kubernetes-validations:
        - rule: size(self.metadata.name) <= 63
          message: the name is longer than 63 characters; shorten metadata.name
        - rule: >-
            has(self.spec.queueName) && has(oldSelf.spec.queueName) ? self.spec.queueName == oldSelf.spec.queueName :
            (!has(self.spec.queueName) || self.spec.queueName == self.metadata.name) &&
            (!has(oldSelf.spec.queueName) || oldSelf.spec.queueName == self.metadata.name)
          fieldPath: .spec.queueName
          message: queueName cannot be changed; create another Queue instead
        properties:
          spec:
            type: object
            description: Settings of the queue. Unset fields use their defaults.
            properties:
              queueName:
                type: string
                description: >-
                  Name of the queue in the broker. Set it if the queue's name is not a valid Kubernetes object name.
                  Defaults to metadata.name. This field is immutable.
                maxLength: 128
                pattern: ^[A-Za-z0-9_][A-Za-z0-9_.:-]{0,127}$
              paused:
                type: boolean
                description: >-
                  Stops delivering the queue's jobs to workers. Setting this to false does not resume a queue that was
                  paused with the CLI or API.
              maxActive:
                type: integer
                format: int64
                description: Maximum number of running jobs across all workers. The default, 0, means no limit.
                minimum: 0
                maximum: 1000000
              maxJobs:
                type: integer
                format: int64
                description: >-
                  Maximum number of unfinished jobs. New jobs are rejected while the queue is at this limit. The
                  default, 0, means no limit.
                minimum: 0
                maximum: 1000000000000
              deadLetter:
                type: object
                description: >-
                  Adds a dead letter with the same payload whenever a job fails permanently. Set at least one of its
                  fields.
                minProperties: 1
                properties:
                  queue:
                    type: string
                    description: Queue of the dead letter. Defaults to this queue.
                    maxLength: 128
                    pattern: ^[A-Za-z0-9_][A-Za-z0-9_.:-]{0,127}$
                  job:
                    type: string
                    description: Name of the dead letter. Defaults to the failed job's name.
                    minLength: 1
                    maxLength: 128
                  expired:
                    type: boolean
                    description: Also add a dead letter when a job expires before it starts. Requires queue or job.
              rateLimit:
                type: object
                description: Maximum rate at which jobs start across all workers. Defaults to no limit.
                required: [max, windowSeconds]
                properties:
                  max:
                    type: integer
                    format: int64
                    description: Maximum number of jobs that start in any period of windowSeconds.
                    minimum: 1
                    maximum: 100000000
                  windowSeconds:
                    type: integer
                    format: int64
                    description: Length of the rate limit window, in seconds.
                    minimum: 1
                    maximum: 86400
                  strict:
                    type: boolean
                    description: Has no effect, because every rate limit is strict.
              groups:
                type: object
                description: >-
                  Settings that apply to each group in the queue. A group is a set of jobs that share a group ID and
                  start in order.
                properties:
                  concurrency:
                    type: integer
                    format: int64
                    description: Maximum number of running or suspended jobs per group. Defaults to 1.
                    minimum: 1
                    maximum: 10000
                  rateLimit:
                    type: object
                    description: Maximum rate at which each group's jobs start. Defaults to no limit.
                    required: [max]
                    x-kubernetes-validations:
                    - rule: has(self.windowSeconds) != has(self.windowMilliseconds)
                      message: set exactly one of windowSeconds and windowMilliseconds
                    properties:
                      max:
                        type: integer
                        format: int64
                        description: Maximum number of jobs that start in any period as long as the window. All of them can start at once.
                        minimum: 1
                        maximum: 100000000
                      windowSeconds:
                        type: integer
                        format: int64
                        description: Length of the rate limit window, in seconds.
                        minimum: 1
                        maximum: 86400
                      windowMilliseconds:
                        type: integer
                        format: int64
                        description: Length of the window in milliseconds, instead of windowSeconds. With a max of 1, it spaces starts evenly.
                        minimum: 1
                        maximum: 86400000
                  onFailure:
                    type: string
                    description: >-
                      Controls what a group does after one of its jobs fails permanently. Continue runs the next
                      job. Halt stops the group until it is resumed. Defaults to Continue.
                    enum: [Continue, Halt]
                  orderingDelayMilliseconds:
                    type: integer
                    format: int64
                    description: >-
                      Number of milliseconds to delay each job in a group, so that jobs that arrive out of order can be
                      sorted. The delay is measured from the job's order key, a timestamp that is its arrival time
                      unless the producer sets it. Defaults to 0.
                    minimum: 0
                    maximum: 315360000000
              jobDefaults:
                type: object
                description: >-
                  Default options for new jobs. A job can override each of them. Existing jobs are not changed.
                properties:
                  maxAttempts:
                    type: integer
                    format: int64
                    description: Maximum number of attempts, including the first. Defaults to 3.
                    minimum: 1
                    maximum: 1000
                  backoff:
                    description: Delay before a failed job is retried.
                    type: object
                    properties:
                      type:
                        type: string
                        description: >-
                          Backoff strategy. Fixed waits delaySeconds before every retry. Exponential doubles the delay
                          after each retry. Defaults to Exponential.
                        enum: [Fixed, Exponential]
                      delaySeconds:
                        type: integer
                        format: int64
                        description: Delay before the first retry, in seconds.
                        minimum: 0
                        maximum: 604800
                      maxDelaySeconds:
                        type: integer
                        format: int64
                        description: Maximum delay between retries, in seconds.
                        minimum: 0
                        maximum: 604800
                      jitterPercent:
                        type: integer
                        format: int32
                        description: Maximum percentage by which each delay is randomly shortened.
                        minimum: 0
                        maximum: 100
                  leaseSeconds:
                    type: integer
                    format: int64
                    description: >-
                      Duration of a worker's lease on a job (the visibility timeout), in seconds. Defaults to 30.
                    minimum: 1
                    maximum: 3600
                  attemptTimeoutSeconds:
                    type: integer
                    format: int64
                    description: Maximum duration of one attempt, in seconds. The default, 0, means no limit.
                    minimum: 0
                    maximum: 315360000
                  maxStalled:
                    type: integer
                    format: int64
                    description: >-
                      Maximum number of times that a job is requeued because its lease expired, such as after a worker
                      crash. The job fails if its lease expires again. Defaults to 3.
                    minimum: 0
                    maximum: 100
                  maxStarts:
                    type: integer
                    format: int64
                    description: >-
                      Maximum number of times that a job can be delivered to a worker. Unlike maxAttempts, this also
                      counts deliveries in which the lease expires or the worker returns the job to the queue. It must
                      be at least maxAttempts. Defaults to 100.
                    minimum: 1
                    maximum: 10000
                  receiptTTLSeconds:
                    type: integer
                    format: int64
                    description: >-
                      Number of seconds to keep an idempotency key after its job finishes. Until then, repeating the
                      request returns the original job instead of adding a duplicate. Defaults to one day.
                    minimum: 0
                    maximum: 315360000
              retention:
                type: object
                description: >-
                  How long finished jobs are kept unless they set their own retention. Changes also apply to
                  existing jobs.
                properties:
                  completedSeconds:
                    type: integer
                    format: int64
                    description: Number of seconds to keep a completed job. Defaults to one day.
                    minimum: 0
                    maximum: 315360000
                  failedSeconds:
                    type: integer
                    format: int64
                    description: Number of seconds to keep a failed or cancelled job. By default, a cancelled job is kept for seven days, and a failed one for as long as there is room.
                    minimum: 0
                    maximum: 315360000
                  maxCompleted:
                    type: integer
                    format: int64
                    description: Maximum number of completed jobs to keep, or 0 for no limit. Defaults to 1,000,000.
                    minimum: 0
                    maximum: 1000000000000
                  maxFailed:
                    type: integer
                    format: int64
                    description: >-
                      Maximum number of failed jobs to keep. The same limit applies separately to cancelled jobs. The
                      default, 0, means no limit.
                    minimum: 0
                    maximum: 1000000000000
              deletionPolicy:
                type: string
                description: >-
                  Controls what happens when this resource is deleted. Retain keeps the queue's settings and its pause,
                  which the CLI or another Queue can then change. Delete restores the default settings, including the
                  default retention. Unfinished jobs are kept in both cases.
                default: Retain
                enum: [Delete, Retain]
          status:
            type: object
            description: Most recently observed state. Populated by the operator.
            # Helm and Flux consider a resource without an observedGeneration to be ready.
            default: {observedGeneration: -1}
            properties:
              observedGeneration:
                type: integer
                format: int64
                description: Most recent metadata.generation that the operator has observed, or -1 if there is none.
                minimum: -1
              appliedHash:
                type: string
                description: Hash of the name and spec that are stored in the broker.
                maxLength: 128
              conditions:
                description: The Ready, Reconciling, Stalled and Suspended conditions of the resource.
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
