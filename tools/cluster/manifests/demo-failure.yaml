apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata: {name: invoices}
spec:
  schedule: "0 6 1 * *"
  jobTemplate:
    maxAttempts: 2
    pod:
      spec:
        containers:
        - name: main
          image: busybox:1.37
          command: [sh, -c, 'echo "Exporting invoices to ${BUCKET:?is not set}"']
