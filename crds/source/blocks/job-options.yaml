queue:
  type: string
  description: Queue to add the job to. The queue is created automatically.
  maxLength: 128
  pattern: ^[A-Za-z0-9_][A-Za-z0-9_.:-]{0,127}$
name:
  type: string
  description: Job name. Workers use it to select the handler.
  minLength: 1
  maxLength: 128
  pattern: ^[^\x00-\x1f\x7f]+$
data:
  type: object
  description: >-
    Payload passed to the handler, as an object. It is sent as JSON with sorted keys. Client-side
    apply drops nulls and rounds numbers of 2^53 or more, so use dataJSON for such values.
  maxProperties: 4096
  x-kubernetes-preserve-unknown-fields: true
dataJSON:
  type: string
  description: >-
    Payload passed to the handler, as a string containing any JSON value. It is sent unchanged.
  minLength: 1
  maxLength: 1048576
headers:
  type: object
  description: >-
    Metadata sent with the payload, such as trace context. Keys must be lowercase. The total size is
    limited to 8 KiB.
  maxProperties: 32
  additionalProperties:
    type: string
    description: Value of the header.
    maxLength: 8192
labels:
  type: object
  description: Labels used to find and count jobs in the broker. These are not Kubernetes labels.
  maxProperties: 32
  additionalProperties:
    type: string
    description: Value of the label.
    maxLength: 128
priority:
  type: integer
  format: int32
  description: >-
    Priority of the job. Lower values run first. It does not reorder jobs that have the same groupId.
    Defaults to 0.
  minimum: 0
  maximum: 2097151
delaySeconds:
  type: integer
  format: int64
  description: >-
    Number of seconds to wait before the job can start. The delay begins when the job is created or,
    if it has children or dependencies, when they finish. Defaults to no delay.
  minimum: 0
  maximum: 315360000
maxAttempts:
  type: integer
  format: int32
  description: >-
    Maximum number of attempts, including the first. Defaults to the handler's setting, or
    else to the queue's.
  minimum: 1
  maximum: 1000
backoff:
  description: Delay before a failed job is retried. Defaults to the queue's setting.
  $include: backoff
leaseSeconds:
  type: integer
  format: int64
  description: >-
    Duration of a worker's lease on the job (the visibility timeout), in seconds. Workers renew leases
    automatically. If the lease expires, the job is requeued, up to maxStalled times. Defaults to the
    queue's setting.
  minimum: 1
  maximum: 3600
attemptTimeoutSeconds:
  type: integer
  format: int64
  description: >-
    Maximum duration of one attempt, in seconds. Defaults to the handler's setting, or
    else to the queue's.
  minimum: 1
  maximum: 315360000
expiresAfterSeconds:
  type: integer
  format: int64
  description: >-
    Cancels the job if it has not started within this many seconds. If unset, the job does not expire.
  minimum: 1
  maximum: 315360000
maxStalled:
  type: integer
  format: int32
  description: >-
    Maximum number of times that the job is requeued because its lease expired, such as after a worker
    crash. The job fails if its lease expires again. Defaults to the queue's setting.
  minimum: 0
  maximum: 100
groupId:
  type: string
  description: >-
    ID of the job's group, similar to a partition key. Jobs in a queue that share a group ID start in
    order and, by default, run one at a time.
  minLength: 1
  maxLength: 255
ttlSecondsAfterFinished:
  type: integer
  format: int64
  description: >-
    Number of seconds to keep the job after it finishes, regardless of the outcome. Use 0 to delete it
    immediately. Defaults to the queue's retention settings.
  minimum: 0
  maximum: 315360000
