# The last step of `extract` starts a separate run of `report`, and does not wait for it.
# Turn on the Broker's HTTP API, and store a token that has the produce scope for the queue flowtemplate-report:
#   kubectl create secret generic start-report --from-literal=Authorization="Bearer $TOKEN"
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: report}
spec:
  params: [{name: rows, type: Integer}]
  steps:
  - name: print
    job:
      pod:
        spec:
          containers:
          - name: main
            image: busybox:1.37
            env: [{name: ROWS, value: $(params.rows)}]
            command: [sh, -ec, 'echo "extracted $ROWS rows"']
---
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: extract}
spec:
  steps:
  - name: extract
    job:
      resultFrom: Fields
      pod:
        spec:
          containers:
          - name: main
            image: busybox:1.37
            command: [sh, -ec, 'echo rows:=42 >> "$ANVILMQ_RESULT_FILE"']
  - name: start-report
    job:
      data: {rows: $(steps.extract.result.rows)}
      attemptTimeoutSeconds: 60
      http:
        # Every attempt sends the same AnvilMQ-Job-Id header, which serves as the idempotency key.
        url: http://anvilmq-dashboard:8080/api/v1/templates/report/runs?keyHeader=AnvilMQ-Job-Id
        headersFrom: {secretName: start-report}
