{{- /* Generated from crds/jobschedulers.yaml by tools/crds.py. */ -}}
{{- if .Values.crds.install }}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
  name: jobschedulers.anvilmq.io
spec:
  group: anvilmq.io
  scope: Namespaced
  names:
    kind: JobScheduler
    listKind: JobSchedulerList
    plural: jobschedulers
    singular: jobscheduler
    categories: [anvilmq]
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Schedule
      type: string
      jsonPath: .spec.schedule
      description: Cron expression.
    - name: Every
      type: integer
      priority: 1
      jsonPath: .spec.everySeconds
      description: Interval between runs, in seconds.
    - name: TZ
      type: string
      priority: 1
      jsonPath: .spec.timeZone
      description: Time zone of the schedule.
    - name: Suspend
      type: boolean
      jsonPath: .spec.suspend
      description: Whether the schedule is suspended.
    - name: Active
      type: integer
      jsonPath: .status.active
      description: Number of runs that have not finished.
    - name: Last
      type: date
      jsonPath: .status.lastScheduleTime
      description: Scheduled time of the most recent run.
    - name: Next
      type: string
      jsonPath: .status.nextScheduleTime
      description: Scheduled time of the next run.
    - name: Ready
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      description: Whether the latest spec has been applied to the broker.
    - name: Reason
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].reason
      description: Why the resource is ready or not.
    - name: Health
      type: string
      jsonPath: .status.conditions[?(@.type=="RunsHealthy")].reason
      description: Result of the last run, or the reason why the latest run is blocked.
    - name: Failures
      type: integer
      jsonPath: .status.consecutiveFailures
      description: Number of failed runs since the last success.
    - name: Succeeded
      type: date
      jsonPath: .status.lastSuccessfulTime
      description: Time of the last successful run.
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    - name: Description
      type: string
      priority: 1
      jsonPath: .status.description
      description: Human-readable description of the schedule.
    - name: Problem
      type: string
      jsonPath: .status.problem
      description: Why the resource is not ready, or why its runs are not healthy.
    schema:
      openAPIV3Schema:
        type: object
        description: >-
          JobScheduler creates a job or flow on a cron schedule or at a fixed interval. The schedule runs inside the
          namespace's broker. A job can be a pod, an HTTP request or a task for your own workers.
        required: [spec]
        x-kubernetes-validations:
        - rule: size(self.metadata.name) <= 63
          message: the name is longer than 63 characters; shorten metadata.name
        properties:
          spec:
            type: object
            description: The schedule, and the job or flow to create on each run.
            x-kubernetes-validations:
            - rule: (has(self.schedule) || has(self.schedules)) != has(self.everySeconds)
              message: set either schedule or everySeconds, but not both
            - rule: '!has(self.schedule) || !has(self.schedules)'
              message: set either schedule or schedules, but not both
            - rule: '!has(self.everySeconds) || !(has(self.everyWeeks) || has(self.businessDay) || (has(self.excludeDates) && size(self.excludeDates) > 0))'
              message: everyWeeks, excludeDates and businessDay need a cron expression; replace everySeconds with schedule
            - rule: '!has(self.everyWeeks) || has(self.startTime)'
              message: everyWeeks needs a first week; set startTime to the first run
            - rule: has(self.jobTemplate) != has(self.flow)
              message: set either jobTemplate or flow, but not both
            - rule: '!has(self.history) || has(self.flow) || (has(self.jobTemplate) && !has(self.jobTemplate.queue))'
              message: history needs a jobTemplate with a pod or http, or a flow; set the retention of the Queue instead
            - rule: self.deletionPolicy != 'Retain' || !has(self.jobTemplate) || has(self.jobTemplate.queue)
              message: a pod or http is removed with its resource, so deletionPolicy cannot be Retain
            - rule: '!has(self.waitingRuns) || self.waitingRuns == ''All'' || (has(self.jobTemplate) && self.catchUpPolicy != ''All'')'
              message: waitingRuns Latest cannot be combined with a flow or with catchUpPolicy All
            - rule: '!has(self.offsetSeconds) || (has(self.everySeconds) && self.offsetSeconds < self.everySeconds)'
              message: offsetSeconds requires everySeconds and must be less than it
            - rule: '!has(self.everySeconds) || self.timeZone == ''Etc/UTC'''
              message: everySeconds always uses UTC; leave timeZone out
            - rule: '!has(self.startTime) || !has(self.endTime) || timestamp(self.startTime) < timestamp(self.endTime)'
              message: 'startTime must be before endTime'
            properties:
              schedule:
                type: string
                description: >-
                  Cron expression, evaluated in timeZone. Use five fields, six fields with seconds first, or a macro
                  such as @daily or "@every 1h30m". With @manual, the schedule runs only when you trigger it manually.
                  Month and weekday names, ranges, steps, lists, L (last day), 5L (last Friday) and 5#2 (second Friday)
                  are supported. Set exactly one of schedule, schedules and everySeconds.
                minLength: 1
                maxLength: 100
                x-kubernetes-validations:
                - rule: '!self.contains(''TZ='')'
                  message: the time zone belongs in timeZone, not in schedule
              schedules:
                type: array
                description: >-
                  Several cron expressions in place of schedule. They share one history and one concurrency policy, and
                  equal times give one run.
                minItems: 1
                maxItems: 20
                x-kubernetes-list-type: atomic
                items:
                  type: string
                  minLength: 1
                  maxLength: 100
                  x-kubernetes-validations:
                  - rule: '!self.contains(''TZ='')'
                    message: the time zone belongs in timeZone, not in schedules
              everyWeeks:
                type: integer
                format: int32
                description: >-
                  Runs only in every Nth week. The first week starts on the date of startTime in timeZone, so startTime
                  is required. With several weekdays, it starts with their first match at or after startTime.
                minimum: 1
                maximum: 52
              excludeDates:
                type: array
                description: >-
                  Dates in timeZone that have no runs, such as holidays. Each is a date (2027-03-26), an inclusive range
                  (2027-03-26/2027-03-29), or a month and day that applies every year (12-24). With businessDay, their
                  runs move instead.
                maxItems: 1000
                x-kubernetes-list-type: atomic
                items:
                  type: string
                  maxLength: 64
                  x-kubernetes-validations:
                  # Kustomize turns an unquoted date into a time at midnight.
                  - rule: self.matches('^([0-9]{2}-[0-9]{2}|[0-9]{4}-[0-9]{2}-[0-9]{2}(T00:00:00Z|/[0-9]{4}-[0-9]{2}-[0-9]{2})?)$')
                    message: must be YYYY-MM-DD, a range YYYY-MM-DD/YYYY-MM-DD, or MM-DD for every year
              businessDay:
                type: integer
                format: int32
                description: >-
                  Moves each run to the Nth day from Monday to Friday that is not in excludeDates. The run's own date
                  counts, and a negative number counts backwards. For example, -1 with the schedule "0 18 L * *" is the
                  last business day of each month.
                minimum: -23
                maximum: 23
                x-kubernetes-validations:
                - rule: self != 0
                  message: use 1 for the next business day or -1 for the previous one, or leave businessDay out
              everySeconds:
                type: integer
                format: int64
                description: >-
                  Interval between runs in seconds, aligned to the Unix epoch. For example, 3600 runs at the start of
                  every UTC hour. Set exactly one of schedule, schedules and everySeconds.
                minimum: 1
                maximum: 315360000
              offsetSeconds:
                type: integer
                format: int64
                description: >-
                  Shifts each run of an interval schedule later by this many seconds. Must be less than everySeconds.
                  Defaults to 0.
                minimum: 0
                maximum: 315360000
              timeZone:
                type: string
                description: >-
                  IANA time zone for the cron expression. If a daylight saving change skips a scheduled time, the run
                  starts as soon as the clocks have moved forward. If the change repeats a scheduled time, the run
                  starts only once.
                default: Etc/UTC
                maxLength: 64
                pattern: ^[A-Za-z][A-Za-z0-9_+-]*(/[A-Za-z0-9_+-]+){0,2}$
                x-kubernetes-validations:
                - rule: self.lowerAscii() != 'local'
                  message: Local is not a specific time zone; name one, such as Europe/Berlin
                - rule: timestamp('2000-01-02T00:00:00Z').getFullYear(self) > 1900
                  message: unknown time zone; use an IANA name, such as Europe/Berlin
              startTime:
                type: string
                format: date-time
                description: No runs are scheduled before this time.
                maxLength: 64
                x-kubernetes-validations:
                - rule: timestamp(self) > timestamp('1970-01-01T00:00:00Z')
                  message: 'startTime must be after 1970-01-01T00:00:00Z'
              endTime:
                type: string
                format: date-time
                description: No runs are scheduled after this time.
                maxLength: 64
                x-kubernetes-validations:
                - rule: timestamp(self) > timestamp('1970-01-01T00:00:00Z')
                  message: 'endTime must be after 1970-01-01T00:00:00Z'
              limit:
                type: integer
                format: int64
                description: >-
                  Maximum total number of runs. The schedule stops when it reaches this number. If unset, there is no
                  limit.
                minimum: 1
                maximum: 2147483647
              jitterSeconds:
                type: integer
                format: int64
                description: >-
                  Maximum delay added to each run, in seconds. Use it to spread out schedules that fire at the same
                  time. The delay varies between runs, but restarting the broker does not change it.
                default: 0
                minimum: 0
                maximum: 3600
              suspend:
                type: boolean
                description: >-
                  Pauses the schedule. Runs that are missed while it is suspended are skipped, and do not start when it
                  resumes.
                default: false
              concurrencyPolicy:
                type: string
                description: >-
                  Controls what happens when a run is due while an earlier one is unfinished or waiting for a retry.
                  Allow starts the new run. Forbid skips it, but delays it instead behind a repair or a manual retry,
                  or if waitingRuns is Latest, which is the default for a pod or http. Replace cancels the earlier run
                  and starts the new one. Coalesce skips the new run while an earlier one has any job that has not
                  started, so for a flow it acts like Forbid until the last step starts.
                default: Allow
                enum: [Allow, Forbid, Replace, Coalesce]
              startingDeadlineSeconds:
                type: integer
                format: int64
                description: >-
                  Skips a run that cannot be created within this many seconds of its scheduled time. With waitingRuns
                  Latest, the run must also have started by then. A run that a repair has delayed is exempt, and starts
                  however late it is. If unset, there is no deadline.
                minimum: 1
                maximum: 315360000
              waitingRuns:
                type: string
                description: >-
                  With Latest, only the most recent run waits, as in a CronJob. It replaces an earlier run that has not
                  started, and Forbid delays it instead of skipping it. Defaults to Latest for a pod or http that has no
                  delay, and otherwise to All.
                enum: [All, Latest]
              after:
                type: array
                description: >-
                  Schedulers in this namespace whose ticks must be done before a tick of this one starts. If both
                  schedules tick at most once a day, a date waits for the same date. A scheduler that does not exist
                  yet makes the ticks wait, and does not affect Ready.
                maxItems: 20
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [scheduler]
                items:
                  type: object
                  description: A scheduler to wait for.
                  required: [scheduler]
                  properties:
                    scheduler:
                      type: string
                      description: Name of the scheduler.
                      maxLength: 63
                      pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    require:
                      type: string
                      description: >-
                        With All, every one of its ticks since this scheduler's previous tick must be done. With
                        Latest, its latest tick or any later one is enough. Defaults to All.
                      enum: [All, Latest]
              overdueAfterSeconds:
                type: integer
                format: int64
                description: >-
                  The scheduler is overdue if no run succeeds within this many seconds of a scheduled time.
                  Defaults to the schedule's interval, limited to between an hour and a day, plus the job's
                  timeout or deadline.
                minimum: 1
                maximum: 315360000
              history:
                type: object
                description: >-
                  Runs of a pod, http or flow to keep in the broker, with their logs. If this is unset, a flow
                  scheduler keeps its last three completed and its last three failed runs, and older ones have the retention of
                  their queues.
                properties:
                  completed:
                    type: integer
                    format: int64
                    description: Number of completed runs to keep. Defaults to 20.
                    minimum: 0
                    maximum: 100000
                  failed:
                    type: integer
                    format: int64
                    description: Number of failed runs to keep, and of cancelled runs. Defaults to 20.
                    minimum: 0
                    maximum: 100000
              catchUpPolicy:
                type: string
                description: >-
                  Controls how runs that were missed during broker downtime are handled. Latest starts only the most
                  recent one. None skips them all. All starts the most recent ones, up to maxCatchUpRuns.
                default: Latest
                enum: [Latest, None, All]
              maxCatchUpRuns:
                type: integer
                format: int32
                description: Maximum number of missed ticks to run when catchUpPolicy is All. Older ones are recorded as missed.
                default: 100
                minimum: 1
                maximum: 1000
              jobTemplate:
                type: object
                description: >-
                  Job to create on each run. Give it a pod or an http request for the operator to run, or a queue and
                  a name for your own workers. Set exactly one of jobTemplate and flow.
                x-kubernetes-validations:
                - rule: '[has(self.queue), has(self.pod), has(self.http)].exists_one(x, x) && has(self.queue) == has(self.name)'
                  message: set exactly one of pod, http, and queue with name
                - rule: has(self.pod) || !has(self.resultFrom)
                  message: resultFrom needs a pod
                - rule: has(self.pod) || !has(self.memoryGrowth)
                  message: memoryGrowth needs a pod
                - rule: >-
                    has(self.pod) || !(has(self.permanentExitCodes) || has(self.startTimeoutSeconds) || has(self.podHistory) ||
                    has(self.activeDeadlineSeconds) || has(self.maxDisruptions) || has(self.lostPodTimeoutSeconds))
                  message: >-
                    permanentExitCodes, startTimeoutSeconds, activeDeadlineSeconds, maxDisruptions, lostPodTimeoutSeconds and
                    podHistory need a pod
                - rule: '!(has(self.data) && has(self.dataJSON))'
                  message: data and dataJSON are mutually exclusive; leave one out
                properties:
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
                      Defaults to 3,600, not counting the time until Kueue admits the Job.
                    minimum: 0
                    maximum: 604800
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
                    description: Finished Kubernetes Jobs and their pods to keep.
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
              flow:
                type: object
                description: >-
                  Flow (a graph or tree of jobs) to create on each run. Set exactly one of jobTemplate and flow.
                required: [templateRef]
                properties:
                  templateRef:
                    type: object
                    description: Reference to the FlowTemplate to run, which must be in the same namespace.
                    required: [name]
                    properties:
                      name:
                        type: string
                        description: Name of the FlowTemplate.
                        maxLength: 63
                        pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                  params:
                    type: object
                    description: >-
                      Values for the template's parameters, keyed by name. Strings can contain $(run.id), $(run.time)
                      and $(run.date), which are replaced with the ID, time and date of the scheduled run, and
                      $(run.previousTime) and $(run.previousDate) for the previous tick.
                    maxProperties: 32
                    additionalProperties:
                      description: Parameter value. It must have the type that the template declares.
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
              deletionPolicy:
                type: string
                description: >-
                  Controls what happens to the schedule in the broker when this resource is deleted. Delete removes it.
                  Retain keeps it running, but the operator no longer manages it. Existing jobs and flows are kept, but
                  the unfinished jobs of the scheduler's own pod or http are cancelled.
                default: Delete
                enum: [Delete, Retain]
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
                  failure:
                    type: string
                    description: Identifies the last failed run that those reports cover.
                    maxLength: 128
                  run:
                    type: string
                    description: Identifies the last failed backfill that was reported.
                    maxLength: 128
                  repair:
                    type: string
                    description: Identifies the last stopped repair that was reported.
                    maxLength: 128
                  count:
                    type: integer
                    format: int64
                    description: Number of failed backfills at that time.
                    minimum: 0
                    maximum: 9007199254740991
                  reasons:
                    description: The problems that have been reported since the last recovery.
                    type: array
                    maxItems: 32
                    x-kubernetes-list-type: atomic
                    items:
                      type: string
                      description: The reason of a condition.
                      maxLength: 64
              observedGeneration:
                type: integer
                format: int64
                description: Most recent metadata.generation that the operator has observed, or -1 if there is none.
                minimum: -1
              appliedHash:
                type: string
                description: Hash of the name and spec that are stored in the broker.
                maxLength: 128
              lastScheduleTime:
                type: string
                format: date-time
                description: Scheduled time of the most recent run.
                maxLength: 64
              nextScheduleTime:
                type: string
                format: date-time
                description: Scheduled time of the next run, excluding jitter.
                maxLength: 64
              lastJobId:
                type: string
                description: ID of the most recently created job.
                maxLength: 128
              lastFlowId:
                type: string
                description: ID of the most recently created flow.
                maxLength: 128
              lastResult:
                type: string
                description: Result of the run that finished most recently.
                enum: [Succeeded, Failed, Cancelled]
              lastSuccessfulTime:
                type: string
                format: date-time
                description: Time when a run last completed successfully.
                maxLength: 64
              overdueTime:
                type: string
                format: date-time
                description: Time from which the scheduler is overdue unless a run succeeds.
                maxLength: 64
              problem:
                type: string
                description: A short form of the Ready condition's message, or else of RunsHealthy's. Unset if there is no problem.
                maxLength: 1024
              trigger:
                type: object
                description: The last request for a run that was made with the anvilmq.io/trigger annotation.
                required: [id, requestTime]
                x-kubernetes-map-type: atomic
                properties:
                  id:
                    type: string
                    description: ID of the request.
                    maxLength: 64
                  requestTime:
                    type: string
                    format: date-time
                    description: Time when the operator saw the request.
                    maxLength: 64
                  jobId:
                    type: string
                    description: ID of the job or flow that the request started.
                    maxLength: 128
                  message:
                    type: string
                    description: Why the request failed. It is still pending if neither this nor jobId is set.
                    maxLength: 1024
              active:
                type: integer
                format: int32
                description: >-
                  Number of runs that are running or waiting to run, other than backfills. It can be too low while they
                  have over 1,000 unfinished jobs.
                minimum: 0
                maximum: 1000
              consecutiveFailures:
                type: integer
                format: int64
                description: Number of failed runs since the last success.
                minimum: 0
                maximum: 9007199254740991
              description:
                type: string
                description: Human-readable description of the schedule that is stored in the broker.
                maxLength: 1024
              warnings:
                type: array
                description: Warnings about a schedule that is valid but may behave unexpectedly.
                maxItems: 16
                items:
                  type: string
                  maxLength: 1024
              conditions:
                description: The Ready, Reconciling, Stalled, Suspended, RunsHealthy and Overdue conditions of the resource.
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
