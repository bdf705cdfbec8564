# Up to two items can fail. The loop's result then has only the items that succeeded.
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: partial-results}
spec:
  podDefaults:
    spec:
      containers: [{name: main, image: "busybox:1.37", command: [sh, -ec]}]
  steps:
  - name: divide
    forEach: [4, 0, 5]
    parallelism: 1
    maxFailures: 2
    job:
      resultFrom: Fields
      maxAttempts: 1
      pod:
        spec:
          containers:
          - name: main
            env: [{name: NUMBER, value: $(item)}]
            args:
            - |
              quotient=$(expr 20 / $NUMBER)
              echo "quotient:=$quotient" >> "$ANVILMQ_RESULT_FILE"
  - name: collect
    job:
      pod:
        spec:
          containers:
          - name: main
            env: [{name: RESULTS, value: $(steps.divide.result)}]
            args: ['echo "$RESULTS"']
