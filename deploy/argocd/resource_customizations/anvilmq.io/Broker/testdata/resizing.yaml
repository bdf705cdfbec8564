apiVersion: anvilmq.io/v1alpha1
kind: Broker
metadata:
  name: default
  namespace: test-96e849
  generation: 2
spec:
  storage:
    size: 2Gi
    storageClassName: grow-test-96e849
status:
  binding:
    name: anvilmq-binding
  conditions:
  - lastTransitionTime: '2026-12-01T01:26:11Z'
    message: ''
    observedGeneration: 2
    reason: Available
    status: 'True'
    type: Ready
  - lastTransitionTime: '2026-12-01T01:26:11Z'
    message: the volume is being expanded
    observedGeneration: 2
    reason: Resizing
    status: 'True'
    type: Reconciling
  - lastTransitionTime: '2026-12-01T01:26:10Z'
    message: ''
    observedGeneration: 2
    reason: OK
    status: 'False'
    type: Stalled
  - lastTransitionTime: '2026-12-01T01:26:10Z'
    message: ''
    observedGeneration: 2
    reason: Active
    status: 'False'
    type: Suspended
  endpoint: anvilmq.test-96e849.svc:50051
  image: e2e.local/broker:1
  observedGeneration: 2
  storage:
    capacity: 1Gi
    requested: 2Gi
  version: 0.1.0.dev0
