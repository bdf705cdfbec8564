# Each namespace gets its own copy of this template.
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: greet}
spec:
  params: [{name: team, default: everyone}]
  result: $(steps.greet.result.greeting)
  steps:
  - name: greet
    job:
      resultFrom: Fields
      pod:
        spec:
          containers:
          - name: main
            image: busybox:1.37
            env: [{name: TEAM, value: $(params.team)}]
            command: [sh, -ec, 'echo "greeting=hello $TEAM" >> "$ANVILMQ_RESULT_FILE"']
