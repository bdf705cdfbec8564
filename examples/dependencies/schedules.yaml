# An import, two reports that need it, and a publication that needs both reports.
apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata: {name: import}
spec:
  schedule: "0 2 * * *"
  jobTemplate: {queue: reports, name: import}
---
apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata: {name: sales}
spec:
  schedule: "0 2 * * *"
  after: [{scheduler: import}]
  jobTemplate: {queue: reports, name: sales}
---
apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata: {name: stock}
spec:
  schedule: "0 2 * * *"
  after: [{scheduler: import}]
  jobTemplate: {queue: reports, name: stock}
---
apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata: {name: publish}
spec:
  schedule: "0 6 * * *"
  after: [{scheduler: sales}, {scheduler: stock}]
  jobTemplate: {queue: reports, name: publish}
