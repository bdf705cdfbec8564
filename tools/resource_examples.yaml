# The manifests that begin the sections of docs/reference/resources.md.
---
apiVersion: anvilmq.io/v1alpha1
kind: Broker
metadata: {name: default}
spec:
  storage: {size: 20Gi}
  backup:
    s3: {url: "s3://backups/shop", region: eu-west-1}
    schedule: "53 * * * *"
---
apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata: {name: nightly-report}
spec:
  schedule: "30 2 * * *"
  timeZone: Europe/Berlin
  concurrencyPolicy: Forbid
  jobTemplate:
    pod:
      spec:
        containers:
        - {name: main, image: "shop/reports:1.4.0", args: [pdf]}
---
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: invoices}
spec:
  params: [{name: day}]
  steps:
  - name: render
    job: {queue: invoices, name: render, data: {day: $(params.day)}}
  - name: send
    dependsOn: [render]
    job: {queue: mail, name: send, data: {day: $(params.day)}}
---
apiVersion: anvilmq.io/v1alpha1
kind: FlowRun
metadata: {name: invoices-january}
spec:
  templateRef: {name: invoices}
  params: {day: "2030-01-31"}
---
apiVersion: anvilmq.io/v1alpha1
kind: Queue
metadata: {name: mail}
spec:
  maxActive: 20
  rateLimit: {max: 100, windowSeconds: 60}
  jobDefaults: {maxAttempts: 5}
---
apiVersion: anvilmq.io/v1alpha1
kind: WorkerPool
metadata: {name: reports}
spec:
  queues: [reports]
  image: registry.example.com/shop/reports:1.14.0
  app: shop.reports:app
  replicas: {min: 0, max: 20}
