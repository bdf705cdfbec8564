# To release a new version, replace 1.14.0 everywhere in this file and in ../app.
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata:
  name: migrate
  annotations: {argocd.argoproj.io/sync-wave: "2"}
spec:
  version: "1.14.0"
  concurrency: {limit: 1}   # A migration waits for the previous one and for its clean-up.
  steps:
  - name: schema
    job:
      maxAttempts: 1
      pod:
        spec:
          containers:
          - {name: main, image: "registry.example.com/shop:1.14.0", args: [migrate]}
  finally:
  - name: unlock
    job:
      pod:
        spec:
          containers:
          - {name: main, image: "registry.example.com/shop:1.14.0", args: [unlock]}
---
apiVersion: anvilmq.io/v1alpha1
kind: FlowRun
metadata:
  name: migrate-1.14.0   # A FlowRun runs once, so each version needs a new name.
  annotations:
    argocd.argoproj.io/sync-wave: "4"
    anvilmq.io/recreate-policy: RunAgain   # A rebuilt namespace may have an empty database.
spec:
  templateRef: {name: migrate, version: "1.14.0"}
  deletionPolicy: CancelAndWait
