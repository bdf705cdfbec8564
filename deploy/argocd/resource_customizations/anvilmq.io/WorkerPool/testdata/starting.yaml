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
    reason: Starting
    message: waiting for a worker to start
    observedGeneration: 1
    lastTransitionTime: '2026-01-01T00:00:00Z'
  - type: Reconciling
    status: 'True'
    reason: Progressing
    message: waiting for a worker to start
    observedGeneration: 1
    lastTransitionTime: '2026-01-01T00:00:00Z'
