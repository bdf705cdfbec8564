# One of two branches runs. The `?` gives null for the other, so the last step is not skipped with it.
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: if-else}
spec:
  params:
  - {name: rows, type: Integer, default: 10}
  podDefaults:
    spec:
      containers: [{name: main, image: "busybox:1.37", command: [sh, -ec]}]
  steps:
  - name: quick
    when: {value: $(params.rows), lessThan: 1000}
    job:
      resultFrom: Fields
      pod: {spec: {containers: [{name: main, args: ['echo passes:=1 >> "$ANVILMQ_RESULT_FILE"']}]}}
  - name: thorough
    when: {value: $(steps.quick.state), in: [skipped]}
    job:
      resultFrom: Fields
      pod: {spec: {containers: [{name: main, args: ['echo passes:=2 >> "$ANVILMQ_RESULT_FILE"']}]}}
  - name: join
    job:
      pod:
        spec:
          containers:
          - name: main
            env: [{name: RESULTS, value: "$(steps.quick.result?.passes) $(steps.thorough.result?.passes)"}]
            args: ['echo "$RESULTS"']
