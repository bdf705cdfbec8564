# Runs a stock image every minute. The operator creates the broker and the runner.
apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata: {name: hello}
spec:
  schedule: "* * * * *"
  jobTemplate:
    pod:
      spec:
        containers:
        - {name: main, image: "busybox:1.37", command: [echo, Hello from AnvilMQ]}
