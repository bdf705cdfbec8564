apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata:
  name: kept-test-99868c
  namespace: test-99868c
  generation: 1
spec:
  catchUpPolicy: Latest
  concurrencyPolicy: Allow
  deletionPolicy: Retain
  jitterSeconds: 0
  jobTemplate:
    data:
      a: 1
    name: report
    queue: reports
  maxCatchUpRuns: 100
  schedule: 30 2 * * *
  suspend: true
  timeZone: Etc/UTC
status:
  conditions:
  - lastTransitionTime: '2026-12-01T01:29:24Z'
    message: ''
    observedGeneration: 1
    reason: Applied
    status: 'True'
    type: Ready
  - lastTransitionTime: '2026-12-01T01:29:24Z'
    message: ''
    observedGeneration: 1
    reason: Done
    status: 'False'
    type: Reconciling
  - lastTransitionTime: '2026-12-01T01:29:24Z'
    message: ''
    observedGeneration: 1
    reason: OK
    status: 'False'
    type: Stalled
  - lastTransitionTime: '2026-12-01T01:29:24Z'
    message: ''
    observedGeneration: 1
    reason: SpecSuspended
    status: 'True'
    type: Suspended
  observedGeneration: 1
