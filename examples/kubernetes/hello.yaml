# Runs a stock image every minute. The operator creates the broker.
apiVersion: anvilmq.io/v1alpha1
kind: WorkerPool
metadata: {name: hello}
spec:
  queues: [hello]
  handlers:
  - name: greet
    pod:
      spec:
        containers:
        - {name: main, image: "busybox:1.37", command: [echo, Hello from AnvilMQ]}
---
apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata: {name: hello}
spec:
  schedule: "* * * * *"
  jobTemplate: {queue: hello, name: greet}
