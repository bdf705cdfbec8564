# A nested template has its own run ID, so the outer template passes its ID as a parameter.
# An ID has capital letters, so each script converts it to lower case to get a Kubernetes name.
# Replace each `echo` with a command such as `kubectl create namespace "$name"`.
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: create-environment}
spec:
  params: [{name: runId}]
  steps:
  - name: create
    job:
      pod:
        spec:
          containers:
          - name: main
            image: busybox:1.37
            env: [{name: RUN_ID, value: $(params.runId)}]
            command: [sh, -ec]
            args:
            - |
              name=test-$(echo "$RUN_ID" | tr A-Z a-z)
              echo "creating $name"
---
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: run-id}
spec:
  steps:
  - name: environment
    template: {name: create-environment, params: {runId: $(run.id)}}
  finally:
  - name: delete
    job:
      pod:
        spec:
          containers:
          - name: main
            image: busybox:1.37
            env: [{name: RUN_ID, value: $(run.id)}]
            command: [sh, -ec]
            args:
            - |
              name=test-$(echo "$RUN_ID" | tr A-Z a-z)
              echo "deleting $name"
