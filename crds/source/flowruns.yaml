apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/sync-wave: "-2"
  name: flowruns.anvilmq.io
spec:
  group: anvilmq.io
  scope: Namespaced
  names:
    kind: FlowRun
    listKind: FlowRunList
    plural: flowruns
    singular: flowrun
    categories: [anvilmq]
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Template
      type: string
      jsonPath: .spec.templateRef.name
      description: Name of the FlowTemplate.
    - name: State
      type: string
      jsonPath: .status.conditions[?(@.type=="Succeeded")].reason
      description: Current phase or final outcome of the run.
    - name: Progress
      type: string
      jsonPath: .status.progress
      description: Number of finished jobs out of the total.
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    - name: Message
      type: string
      jsonPath: .status.conditions[?(@.type=="Succeeded")].message
      description: Why the run is blocked or did not succeed.
    schema:
      openAPIV3Schema:
        type: object
        description: >-
          FlowRun runs a FlowTemplate once. Its Succeeded condition is Unknown until the flow finishes, and then becomes
          True or False. It is Unknown again while a failed flow is retried. The annotation anvilmq.io/recreate-policy
          says whether a FlowRun that is deleted and created again runs again (RunAgain) or not (KeepOutcome).
        required: [spec]
        properties:
          spec:
            type: object
            description: >-
              The FlowTemplate to run and the values of its parameters. Immutable. Create another FlowRun to use
              different values.
            required: [templateRef]
            x-kubernetes-validations:
            - rule: self == oldSelf
              message: a FlowRun cannot be changed; create another one
            - rule: "!has(self.versionTimeoutSeconds) || has(self.templateRef.version)"
              message: versionTimeoutSeconds limits the wait for a version; set templateRef.version too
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
                  version:
                    type: string
                    description: >-
                      The run waits until the FlowTemplate with this spec.version has been applied, and cannot be
                      retried under another version. If unset, it starts with whichever version is applied.
                    minLength: 1
                    maxLength: 128
                    pattern: ^[ -~]*$
              versionTimeoutSeconds:
                type: integer
                format: int64
                description: >-
                  The run fails if templateRef.version has not been applied this many seconds after the FlowRun was
                  created. Defaults to 600.
                minimum: 1
                maximum: 315360000
              params:
                type: object
                description: Values for the template's parameters, keyed by name.
                maxProperties: 32
                additionalProperties:
                  description: Parameter value. It must have the type that the template declares.
                  nullable: true
                  x-kubernetes-preserve-unknown-fields: true
              ttlSecondsAfterFinished:
                type: integer
                format: int64
                description: >-
                  Number of seconds to keep this FlowRun after it finishes. Use 0 to delete it immediately. If unset, it
                  is kept indefinitely. It is ignored if Argo CD, Flux or Helm manages the FlowRun, unless the FlowRun
                  is a hook.
                minimum: 0
                maximum: 315360000
              deletionPolicy:
                type: string
                description: >-
                  Controls what happens to a running flow when this FlowRun is deleted. Cancel cancels its jobs, and
                  its clean-up steps then run. CancelAndWait also keeps the FlowRun until they have finished. Retain
                  lets the flow continue.
                default: Cancel
                enum: [Cancel, CancelAndWait, Retain]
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
                    $include: notice-reasons
                  time:
                    type: string
                    format: date-time
                    description: Time when a problem was last reported or repeated.
                    maxLength: 64
                  run:
                    type: string
                    description: Identifies the last failure that was reported.
                    maxLength: 128
              observedGeneration:
                type: integer
                format: int64
                description: Most recent metadata.generation that the operator has observed, or -1 if there is none.
                minimum: -1
              submitTime:
                type: string
                format: date-time
                description: Time when the operator first submitted the run to the broker.
                maxLength: 64
              flowId:
                type: string
                description: ID of the flow in the broker.
                maxLength: 128
              templateHash:
                type: string
                description: Hash of the template version that this run uses.
                maxLength: 128
              progress:
                type: string
                description: Number of finished jobs out of the total, such as 3/7.
                maxLength: 32
              startTime:
                type: string
                format: date-time
                description: Time when the flow started.
                maxLength: 64
              completionTime:
                type: string
                format: date-time
                description: Time when the flow finished.
                maxLength: 64
              cleanupDeadline:
                type: string
                format: date-time
                description: While a deleted FlowRun waits for its flow's clean-up, the time when that must have ended.
                maxLength: 64
              steps:
                type: array
                description: The steps of a graph, in running order. They are updated about every 10 seconds.
                maxItems: 256
                x-kubernetes-list-type: atomic
                items:
                  type: object
                  description: The state of one step.
                  required: [name, state]
                  properties:
                    name:
                      type: string
                      description: Name of the step.
                      maxLength: 63
                    state:
                      type: string
                      description: State of the step. A Pending step is waiting for its dependencies.
                      enum: [Pending, Queued, Running, AwaitingSignal, Succeeded, Failed, Cancelled, Skipped]
                    jobId:
                      type: string
                      description: ID of the step's job in the broker.
                      maxLength: 128
                    startTime:
                      type: string
                      format: date-time
                      description: Time when the step last started.
                      maxLength: 64
                    completionTime:
                      type: string
                      format: date-time
                      description: Time when the step finished.
                      maxLength: 64
                    message:
                      type: string
                      description: Why the step failed or was skipped, or how many of its items have finished.
                      maxLength: 256
              warnings:
                type: array
                description: The first warnings in the flow's log, such as a condition on a step that returned no result.
                maxItems: 20
                x-kubernetes-list-type: atomic
                items:
                  type: string
                  description: A warning, with its remedy.
                  maxLength: 4096
              conditions:
                description: The Succeeded, Reconciling and Stalled conditions of the run.
                $include: conditions
              kopf:
                type: object
                description: Internal state of the kopf operator framework. Not part of the API.
                maxProperties: 64
                x-kubernetes-preserve-unknown-fields: true
