apiVersion: anvilmq.io/v1alpha1
kind: Queue
metadata:
  name: mail
  generation: 1
spec:
  maxActive: 20
status:
  observedGeneration: 1
  conditions:
  - type: Stalled
    status: 'True'
    reason: NameConflict
    message: queue 'mail' is managed by Queue shop/other; use another name
    observedGeneration: 1
    lastTransitionTime: '2026-01-01T00:00:00Z'
