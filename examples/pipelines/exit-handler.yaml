# The steps under `finally` run after any outcome. This one reports the error if there is one.
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: exit-handler}
spec:
  podDefaults:
    spec:
      containers: [{name: main, image: "busybox:1.37", command: [sh, -ec]}]
  steps:
  - name: migrate
    job:
      maxAttempts: 1
      pod: {spec: {containers: [{name: main, args: ['echo disk full > /dev/termination-log; exit 1']}]}}
  finally:
  - name: report
    when: {value: $(flow.state), notIn: [completed]}
    job:
      workspace: false  # If the template gets a workspace, the report does not depend on that volume.
      pod:
        spec:
          containers:
          - name: main
            env: [{name: OUTCOME, value: "$(flow.state): $(flow.error)"}]
            args: ['echo "$OUTCOME"']
