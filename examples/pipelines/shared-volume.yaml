# Steps pass files through the workspace, a volume that is created for each run and deleted after it.
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: shared-volume}
spec:
  workspace: {size: 5Gi}
  podDefaults:
    spec:
      containers: [{name: main, image: "busybox:1.37", command: [sh, -ec]}]
  steps:
  - name: write
    job:
      pod: {spec: {containers: [{name: main, args: ['seq 1000 > /workspace/rows']}]}}
  - name: read
    dependsOn: [write]
    job:
      pod: {spec: {containers: [{name: main, args: ['wc -l < /workspace/rows']}]}}
