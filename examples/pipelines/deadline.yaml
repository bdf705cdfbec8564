# The flow has an hour, including the wait for approval. The lock is released in any case.
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: deadline}
spec:
  timeoutSeconds: 3600
  podDefaults:
    spec:
      containers: [{name: main, image: "busybox:1.37", command: [sh, -ec]}]
  steps:
  - name: lock
    job:
      pod: {spec: {containers: [{name: main, args: ['echo locked']}]}}
  - name: approve
    dependsOn: [lock]
    signal: {}
  finally:
  - name: unlock
    job:
      pod:
        spec:
          containers:
          - name: main
            env: [{name: ERROR, value: $(flow.error)}]
            args: ['echo "unlocked because $ERROR"']
