apiVersion: anvilmq.io/v1alpha1
kind: Broker
metadata:
  name: default
  namespace: test-d077c0
  generation: 2
spec:
  storage:
    size: 2Gi
    storageClassName: fixed-test-d077c0
status:
  binding:
    name: anvilmq-binding
  conditions:
  - lastTransitionTime: '2026-12-01T01:27:07Z'
    message: ''
    observedGeneration: 2
    reason: Available
    status: 'True'
    type: Ready
  - lastTransitionTime: '2026-12-01T01:27:07Z'
    message: ''
    observedGeneration: 2
    reason: Done
    status: 'False'
    type: Reconciling
  - lastTransitionTime: '2026-12-01T01:27:07Z'
    message: the storage class does not allow volume expansion
    observedGeneration: 2
    reason: ExpansionRefused
    status: 'True'
    type: Stalled
  - lastTransitionTime: '2026-12-01T01:27:06Z'
    message: ''
    observedGeneration: 2
    reason: Active
    status: 'False'
    type: Suspended
  endpoint: anvilmq.test-d077c0.svc:50051
  image: e2e.local/broker:1
  observedGeneration: 2
  storage:
    capacity: 1Gi
    requested: 1Gi
  version: 0.1.0.dev0
