# Runs the worker in examples/worker, and scales it with the demand in its queue.
apiVersion: anvilmq.io/v1alpha1
kind: WorkerPool
metadata: {name: reports}
spec:
  queues: [reports]
  image: registry.example.com/shop/reports:1.14.0
  app: shop.reports:app
  concurrency: 4
  replicas: {min: 0, max: 20}
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {memory: 512Mi}
