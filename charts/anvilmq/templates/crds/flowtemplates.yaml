{{- /* Generated from crds/flowtemplates.yaml by tools/crds.py. */ -}}
{{- if .Values.crds.install }}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
  name: flowtemplates.anvilmq.io
spec:
  group: anvilmq.io
  scope: Namespaced
  names:
    kind: FlowTemplate
    listKind: FlowTemplateList
    plural: flowtemplates
    singular: flowtemplate
    categories: [anvilmq]
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Nodes
      type: integer
      jsonPath: .status.nodeCount
      description: Number of jobs that the template defines.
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
    - name: Last-Run
      type: string
      jsonPath: .status.lastRun.result
      description: Result of the run that finished most recently.
    - name: Finished
      type: date
      jsonPath: .status.lastRun.completionTime
      description: When that run finished.
    - name: Problem
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].message
      description: Why the resource is not ready.
    - name: Warning
      type: string
      jsonPath: .status.warnings[0]
      description: The first likely mistake in the template. The status lists all of them.
    schema:
      openAPIV3Schema:
        type: object
        description: >-
          FlowTemplate defines a parameterized flow that is stored in the namespace's broker, as a graph of steps or a
          tree of jobs. Run it once with a FlowRun, or repeatedly with a JobScheduler.
        required: [spec]
        x-kubernetes-validations:
        - rule: size(self.metadata.name) <= 63
          message: the name is longer than 63 characters; shorten metadata.name
        properties:
          spec:
            type: object
            description: >-
              The jobs that each run of this template creates, their dependencies, and the parameters that a run can
              set.
            x-kubernetes-validations:
            - rule: has(self.nodes) != has(self.steps)
              message: a template is either a tree or a graph; set exactly one of nodes and steps
            - rule: has(self.steps) || !has(self.workspace)
              message: workspace applies only to a graph; use steps instead of nodes
            - rule: has(self.steps) || !(has(self.finally) || has(self.timeoutSeconds))
              message: finally and timeoutSeconds apply only to a graph; use steps instead of nodes
            - rule: has(self.steps) || !has(self.podDefaults)
              message: podDefaults applies only to the pods of steps; use steps instead of nodes
            - rule: has(self.steps) || !has(self.concurrency)
              message: concurrency applies only to a graph; use steps instead of nodes
            - rule: "!has(self.version) || !has(self.updatePolicy) || self.updatePolicy == 'NewRuns'"
              message: a version needs updatePolicy NewRuns, so that an edit cannot change the version of a run
            properties:
              params:
                type: array
                description: Parameters that the template accepts. Jobs refer to them as $(params.NAME).
                maxItems: 32
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name]
                items:
                  type: object
                  description: Definition of a template parameter.
                  required: [name]
                  properties:
                    name:
                      type: string
                      description: Name of the parameter.
                      maxLength: 63
                      pattern: ^[A-Za-z_][A-Za-z0-9_]{0,62}$
                    type:
                      type: string
                      description: JSON type of the parameter.
                      default: String
                      enum: [String, Integer, Number, Boolean, Object, Array]
                    default:
                      description: Default value. A parameter without a default is required.
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    enum:
                      type: array
                      description: Allowed values. If unset, any value of the declared type is allowed.
                      maxItems: 64
                      x-kubernetes-list-type: atomic
                      items:
                        description: An allowed value of the parameter.
                        nullable: true
                        x-kubernetes-preserve-unknown-fields: true
                    description:
                      type: string
                      description: Human-readable description of the parameter.
                      maxLength: 1024
              nodes:
                type: array
                description: >-
                  Jobs to create on each run. Each entry is a node in a dependency tree, in which a parent waits for its
                  children. List each parent before its children. The first node is the root, which has no parent and
                  runs last. The broker also limits the depth and total size of the tree.
                minItems: 1
                maxItems: 128
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name]
                x-kubernetes-validations:
                - rule: self.exists_one(n, !has(n.parent))
                  message: the tree needs one root; make sure that exactly one node has no parent
                - rule: self.all(n, has(n.parent) || !has(n.onFailure))
                  message: onFailure applies to a node's parent and the root has none; remove onFailure from the root
                - rule: self.all(i, n, !has(n.parent) || self.exists(j, p, j < i && p.name == n.parent))
                  message: a parent must be listed before its children; move it up, or correct the name in parent
                items:
                  type: object
                  description: A job and its position in the dependency tree.
                  required: [name, job]
                  properties:
                    name:
                      type: string
                      description: Name of the node, unique within the template.
                      minLength: 1
                      maxLength: 128
                      pattern: ^[^\x00-\x1f\x7f]+$
                    parent:
                      type: string
                      description: >-
                        Name of the parent node, which waits for this job to finish. Omit it for the first (root) node.
                      minLength: 1
                      maxLength: 128
                    job:
                      type: object
                      description: >-
                        Job to create for this node. You can use $(params.NAME), $(run.id), $(run.time), $(run.date),
                        $(run.previousTime) and $(run.previousDate) in data, dataJSON, groupId, customId, header values
                        and label values. To include the literal text "$(", escape it as "$$(".
                      required: [queue, name]
                      x-kubernetes-validations:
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
                        customId:
                          type: string
                          description: >-
                            Your own ID for the job, such as order-$(params.order). A run is rejected while the queue
                            has another job with the same ID, in any state.
                          minLength: 1
                          maxLength: 255
                    onFailure:
                      type: string
                      description: >-
                        Controls what happens to the parent when this job fails. Ignore runs the parent after its other
                        children finish. FailParent fails the parent. ContinueParent runs the parent immediately.
                        BlockParent keeps the parent waiting until this job is retried successfully or removed. Defaults
                        to FailParent.
                      enum: [Ignore, FailParent, ContinueParent, BlockParent]
              steps:
                type: array
                description: >-
                  Steps to run, in any order. Each starts when the steps that it depends on have finished. Set exactly
                  one of nodes and steps.
                minItems: 1
                maxItems: 256
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name]
                x-kubernetes-validations:
                - rule: self.exists(s, !has(s.signal))
                  message: the flow belongs to the queue of its first job; add at least one step with a job
                items: &step
                  type: object
                  description: A step runs a job or a template, once or for each item of an array, or waits for a signal.
                  required: [name]
                  x-kubernetes-validations:
                  - rule: '[has(self.job), has(self.template), has(self.signal)].exists_one(x, x)'
                    message: a step does one thing; set exactly one of job, template and signal
                  properties:
                    name:
                      type: string
                      description: Name of the step, unique within the template. It cannot contain dots.
                      maxLength: 63
                      pattern: ^[A-Za-z0-9_][A-Za-z0-9_-]{0,62}$
                    dependsOn:
                      type: array
                      description: Steps that must finish first, in addition to those whose results this step uses.
                      maxItems: 256
                      x-kubernetes-list-type: atomic
                      items:
                        type: string
                        description: Name of a step.
                        maxLength: 63
                    runIf:
                      type: string
                      description: >-
                        Outcome of the dependencies that lets the step run. Succeeded runs it if none failed, Failed runs
                        it if at least one did, and Finished runs it in both cases. Otherwise, the step is skipped.
                        Defaults to Succeeded. Under finally, only other clean-up steps count, so compare
                        $(flow.state) in when instead.
                      enum: [Succeeded, Failed, Finished]
                    when:
                      type: object
                      description: Condition that is checked after runIf. The step is skipped if it is not met.
                      x-kubernetes-validations:
                      - rule: "[has(self.value), has(self.all), has(self.any)].exists_one(isSet, isSet)"
                        message: set exactly one of value, all and any
                      properties:
                        value: &value
                          type: string
                          description: Value to compare, such as $(steps.check.result.ok) or $(params.environment).
                          minLength: 1
                          maxLength: 1024
                        in: &in
                          type: array
                          description: The step runs if the value is one of these. Set one of in, notIn and the bounds.
                          minItems: 1
                          maxItems: 64
                          x-kubernetes-list-type: atomic
                          items:
                            description: A string, number, boolean or null.
                            nullable: true
                            x-kubernetes-preserve-unknown-fields: true
                        notIn: &notIn
                          type: array
                          description: The step is skipped if the value is one of these.
                          minItems: 1
                          maxItems: 64
                          x-kubernetes-list-type: atomic
                          items:
                            description: A string, number, boolean or null.
                            nullable: true
                            x-kubernetes-preserve-unknown-fields: true
                        greaterThan: &greaterThan
                          description: >-
                            A number, or a reference to one. The step runs if the value is greater, and fails if the
                            value is not a number.
                          x-kubernetes-preserve-unknown-fields: true
                        lessThan: &lessThan
                          description: An upper bound, which works like greaterThan and can be combined with it.
                          x-kubernetes-preserve-unknown-fields: true
                        all:
                          type: array
                          description: Conditions that must all be met. They are checked in order, until one is not met.
                          minItems: 1
                          maxItems: 16
                          x-kubernetes-list-type: atomic
                          items: &comparison
                            type: object
                            description: A comparison of one value.
                            required: [value]
                            properties:
                              value: *value
                              in: *in
                              notIn: *notIn
                              greaterThan: *greaterThan
                              lessThan: *lessThan
                        any:
                          type: array
                          description: Conditions of which one must be met. They are checked in order, until one is met.
                          minItems: 1
                          maxItems: 16
                          x-kubernetes-list-type: atomic
                          items: *comparison
                    optional:
                      type: boolean
                      description: >-
                        If true, a failure of this step does not fail the flow or skip the steps that depend on it.
                    forEach:
                      description: >-
                        An array, or a reference to one such as $(steps.list.result.files). The job runs once per item,
                        and the step's result is the array of their results.
                      x-kubernetes-preserve-unknown-fields: true
                    parallelism:
                      type: integer
                      format: int32
                      description: Maximum number of items to run at a time. If unset, there is no limit.
                      minimum: 1
                      maximum: 1000000
                    maxFailures:
                      type: integer
                      format: int32
                      description: >-
                        Number of items that can fail without failing the step, whose result then omits them. One more
                        failure skips the items that have not started. If unset, every item runs and any failure fails
                        the step.
                      minimum: 0
                      maximum: 1000000
                    template:
                      type: object
                      description: Runs another template as this step, or for each item. Its result is the step's result.
                      required: [name]
                      properties:
                        name:
                          type: string
                          description: Name of a template in the same broker. It must not run this template in turn.
                          minLength: 1
                          maxLength: 128
                        params:
                          type: object
                          description: Parameter values. They can contain the same references as the data of a job.
                          maxProperties: 32
                          additionalProperties:
                            description: Parameter value. It must have the type that the template declares.
                            nullable: true
                            x-kubernetes-preserve-unknown-fields: true
                    signal:
                      type: object
                      description: >-
                        Makes the step wait for the signal with its name, which `kubectl anvilmq flow approve` sends. The
                        signal's value is the step's result.
                      properties:
                        timeoutSeconds:
                          type: integer
                          format: int64
                          description: >-
                            Fails the step if no signal arrives within this many seconds of its start. If unset, the
                            step waits indefinitely.
                          minimum: 1
                          maximum: 315360000
                    job:
                      type: object
                      description: >-
                        Job to create for this step, or for each of its items. It accepts the same placeholders as the
                        job of a node. Its data can also use $(steps.NAME.result), $(steps.NAME.result.FIELD) and, with
                        forEach, $(item) and $(item.FIELD). Referring to a step makes this one depend on it.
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
                      - rule: has(self.pod) || !has(self.workspace)
                        message: workspace needs a pod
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
                            template's labels. restartPolicy is always Never. References such as $(params.NAME),
                            $(item), $(steps.NAME.result) and $(data.FIELD) are replaced in env values, image tags,
                            resource quantities, and the key of a secretKeyRef or configMapKeyRef.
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
                        workspace:
                          type: boolean
                          description: >-
                            Set to false to leave the template's workspace out of this step's pod. The step then runs even if
                            the volume is refused or lost.
              finally:
                type: array
                description: >-
                  Clean-up steps. They run after all other steps, also if the flow fails, times out or is cancelled. They
                  can use $(flow.state), $(flow.error) and $(flow.errors).
                minItems: 1
                maxItems: 32
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name]
                items: *step
              timeoutSeconds:
                type: integer
                format: int64
                description: >-
                  Time limit for the steps of a run. When it passes, they are cancelled, the clean-up steps run, and the
                  run fails. If unset, there is no limit.
                minimum: 1
                maximum: 315360000
              workspace:
                type: object
                description: >-
                  Gives each run a volume that the template's pods share. Nested templates that also set this field mount
                  the same volume, unless they set private. A container that does not run as root needs its pod's
                  securityContext.fsGroup to write there.
                x-kubernetes-validations:
                - rule: '!has(self.private) || !self.private || has(self.size)'
                  message: a private workspace needs a size; set size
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
              result:
                description: >-
                  Result of a run, or of the step that runs this template. It can be any value, and can contain
                  references such as $(steps.NAME.result). Defaults to an object with the results of the last steps.
                x-kubernetes-preserve-unknown-fields: true
              allowedNames:
                description: >-
                  The names that references can select in the pods of this template. A reference works in such a field
                  only if its list is set. Any other name fails the step.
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
              podDefaults:
                type: object
                description: >-
                  Pod template that the pod of each of this template's own steps is merged over. Containers, variables
                  and volumes match by name, and mounts by path. A step replaces any other list whole.
                properties:
                  metadata:
                    type: object
                    description: Default labels and annotations of each pod.
                    maxProperties: 16
                    x-kubernetes-preserve-unknown-fields: true
                  spec:
                    type: object
                    description: Default fields of each pod's spec.
                    maxProperties: 64
                    x-kubernetes-preserve-unknown-fields: true
              updatePolicy:
                type: string
                description: >-
                  Which runs an edit applies to. With NewRuns, the default, a run keeps the pods and nested templates
                  that it started with. With AllRuns, each attempt uses the current ones.
                enum: [AllRuns, NewRuns]
              version:
                type: string
                description: >-
                  Any short text that changes with each release, such as an image tag. A FlowRun can wait for it with
                  templateRef.version. It cannot be used with AllRuns, and does not cover nested templates.
                minLength: 1
                maxLength: 128
                pattern: ^[ -~]*$
              concurrency:
                type: object
                description: >-
                  Limits the concurrent runs. A run waits in line for a slot before its first step, and holds the slot
                  until all of its jobs have finished, including its clean-up steps.
                properties:
                  limit:
                    type: integer
                    format: int32
                    description: Maximum number of runs at a time. Defaults to 1.
                    minimum: 1
                    maximum: 1000
                  key:
                    type: string
                    description: Text such as $(params.database). Each value has its own slots.
                    minLength: 1
                    maxLength: 255
                  name:
                    type: string
                    description: >-
                      Templates with the same name share their slots. Without a name, the template has its own.
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                  timeoutSeconds:
                    type: integer
                    format: int64
                    description: How long a run waits for a slot before it fails. Defaults to a year, or to a day for a nested run.
                    minimum: 1
                    maximum: 315360000
              finallyTimeoutSeconds:
                type: integer
                format: int64
                description: Time limit for the clean-up steps. Defaults to 3600.
                minimum: 1
                maximum: 315360000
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
                  reasons:
                    description: The problems that have been reported since the last recovery.
                    type: array
                    maxItems: 32
                    x-kubernetes-list-type: atomic
                    items:
                      type: string
                      description: The reason of a condition.
                      maxLength: 64
                  time:
                    type: string
                    format: date-time
                    description: Time when a problem was last reported or repeated.
                    maxLength: 64
                  run:
                    type: string
                    description: Identifies the last failure that was reported.
                    maxLength: 128
                  count:
                    type: integer
                    format: int64
                    description: Number of failed runs at that time, excluding those of FlowRuns and JobSchedulers.
                    minimum: 0
                    maximum: 9007199254740991
              observedGeneration:
                type: integer
                format: int64
                description: Most recent metadata.generation that the operator has observed, or -1 if there is none.
                minimum: -1
              appliedHash:
                type: string
                description: Hash of the name and spec that are stored in the broker.
                maxLength: 128
              lastRun:
                type: object
                description: The run that finished most recently. It does not affect the template's conditions.
                properties:
                  result:
                    type: string
                    description: Result of the run.
                    enum: [Succeeded, Failed, Cancelled]
                  completionTime:
                    type: string
                    format: date-time
                    description: When the run finished.
                    maxLength: 64
              uncountedRuns:
                type: integer
                format: int32
                description: >-
                  Number of unfinished runs that the concurrency limit does not count, because they began before the limit
                  was added, or before its key or name changed.
                minimum: 0
                maximum: 2147483647
              outdatedRuns:
                type: integer
                format: int32
                description: Number of unfinished runs that are pinned to an older revision of this template.
                minimum: 0
                maximum: 2147483647
              nodeCount:
                type: integer
                format: int32
                description: Number of jobs that the template defines.
                minimum: 0
                maximum: 100000
              depth:
                type: integer
                format: int32
                description: Number of levels in the template's dependency tree. It is not set for a graph.
                minimum: 0
                maximum: 1000
              queues:
                type: array
                description: Queues that the template's jobs use.
                maxItems: 256
                x-kubernetes-list-type: atomic
                items:
                  type: string
                  description: A queue name.
                  maxLength: 128
              warnings:
                type: array
                description: Likely mistakes, such as a reference that reaches a pod as text or a condition that can never match.
                maxItems: 256
                x-kubernetes-list-type: atomic
                items:
                  type: string
                  description: A warning, with the field that it is about.
                  maxLength: 32768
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
