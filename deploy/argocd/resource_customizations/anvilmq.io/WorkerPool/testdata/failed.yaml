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
    status: 'False'
    reason: WorkerFailed
    message: 'pod anvilmq-pool-reports-0: ErrImagePull'
    observedGeneration: 1
    lastTransitionTime: '2026-01-01T00:00:00Z'
  - type: Stalled
    status: 'True'
    reason: WorkerFailed
    message: 'pod anvilmq-pool-reports-0: ErrImagePull'
    observedGeneration: 1
    lastTransitionTime: '2026-01-01T00:00:00Z'
