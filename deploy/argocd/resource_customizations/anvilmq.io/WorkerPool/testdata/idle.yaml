apiVersion: anvilmq.io/v1alpha1
kind: WorkerPool
metadata:
  name: reports
  generation: 1
spec:
  queues:
  - reports
  image: registry.example.com/shop/reports:1.14.0
  app: shop.reports:app
  replicas:
    min: 0
    max: 20
status:
  observedGeneration: 1
  conditions:
  - type: Ready
    status: 'True'
    reason: Idle
    message: the pool has no replicas until a job needs one
    observedGeneration: 1
    lastTransitionTime: '2026-01-01T00:00:00Z'
