apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata:
  name: nightly
  namespace: test-94c723
  generation: 1
spec:
  catchUpPolicy: Latest
  concurrencyPolicy: Allow
  deletionPolicy: Delete
  jitterSeconds: 0
  jobTemplate:
    data:
      a: 1
    name: report
    queue: reports
  maxCatchUpRuns: 100
  schedule: 30 2 * * *
  suspend: false
  timeZone: Etc/UTC
status:
  conditions:
  - lastTransitionTime: '2026-12-01T01:26:04Z'
    message: the namespace has no Broker; the operator will create one unless the namespace is terminating
    observedGeneration: 1
    reason: BrokerMissing
    status: 'False'
    type: Ready
  - lastTransitionTime: '2026-12-01T01:26:04Z'
    message: the namespace has no Broker; the operator will create one unless the namespace is terminating
    observedGeneration: 1
    reason: Retrying
    status: 'True'
    type: Reconciling
  - lastTransitionTime: '2026-12-01T01:26:04Z'
    message: ''
    observedGeneration: 1
    reason: OK
    status: 'False'
    type: Stalled
  - lastTransitionTime: '2026-12-01T01:26:04Z'
    message: ''
    observedGeneration: 1
    reason: Active
    status: 'False'
    type: Suspended
  observedGeneration: 1
