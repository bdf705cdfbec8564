# Both branches run, and one success is enough. If both fail, `give-up` fails the flow.
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: either-branch}
spec:
  params:
  - {name: mirrorExitCode, type: Integer, default: 0}
  podDefaults:
    spec:
      containers: [{name: main, image: "busybox:1.37", command: [sh, -ec]}]
  result: $(steps.join.state)
  steps:
  - name: origin
    optional: true
    job:
      maxAttempts: 1
      pod: {spec: {containers: [{name: main, args: ['exit 1']}]}}
  - name: mirror
    optional: true
    job:
      maxAttempts: 1
      pod: {spec: {containers: [{name: main, args: ['exit "$CODE"'], env: [{name: CODE, value: $(params.mirrorExitCode)}]}]}}
  - name: join
    when:
      any:
      - {value: $(steps.origin.state), in: [completed]}
      - {value: $(steps.mirror.state), in: [completed]}
    job:
      pod: {spec: {containers: [{name: main, args: ['echo joined']}]}}
  - name: give-up
    when: {value: $(steps.join.state), in: [skipped]}
    job:
      maxAttempts: 1
      pod: {spec: {containers: [{name: main, args: ['echo both branches failed; exit 1']}]}}
