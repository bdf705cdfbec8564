# A nightly pipeline in which each step runs in its own pod. To start it now, follow it and approve it:
#   kubectl anvilmq schedule run nightly-sales
#   kubectl anvilmq flow watch FLOW_ID
#   kubectl anvilmq flow approve FLOW_ID
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: nightly-sales}
spec:
  steps:
  - name: list
    job: {queue: etl, name: list-files, data: {day: $(run.date)}}
  - name: convert
    forEach: $(steps.list.result.files)   # Using a result makes this step depend on `list`.
    parallelism: 5
    job: {queue: etl, name: convert, data: {path: $(item)}}
  - name: check
    job: {queue: etl, name: check, data: {tables: $(steps.convert.result)}}
  - name: approve
    when: {value: $(steps.check.result.suspicious), in: [true]}
    signal: {timeoutSeconds: 86400}
  - name: publish
    dependsOn: [check, approve]
    job: {queue: etl, name: publish}
  - name: alert
    dependsOn: [publish]
    runIf: Failed
    job: {queue: mail, name: alert, data: {flow: $(run.id)}}
---
apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata: {name: nightly-sales}
spec:
  schedule: "30 2 * * *"
  timeZone: Europe/Berlin
  flow:
    templateRef: {name: nightly-sales}
---
# A pod returns its result by appending NAME=TEXT or NAME:=JSON lines to $ANVILMQ_RESULT_FILE.
apiVersion: anvilmq.io/v1alpha1
kind: WorkerPool
metadata: {name: etl}
spec:
  queues: [etl, mail]
  handlers:
  - name: list-files
    resultFrom: Fields
    pod:
      spec:
        containers:
        - name: main
          image: busybox:1.37
          env: [{name: DAY, value: $(data.day)}]
          command: [sh, -c, 'printf ''files:=["%s-eu.csv", "%s-us.csv"]\n'' "$DAY" "$DAY" >> "$ANVILMQ_RESULT_FILE"']
  - name: convert
    resultFrom: Fields
    pod:
      spec:
        containers:
        - name: main
          image: busybox:1.37
          env: [{name: FILE, value: $(data.path)}]
          command: [sh, -c, 'echo "table=${FILE%.csv}.parquet" >> "$ANVILMQ_RESULT_FILE"']
  - name: check
    resultFrom: Fields
    pod:
      spec:
        containers:
        - name: main
          image: busybox:1.37
          command: [sh, -c, 'cat "$ANVILMQ_PAYLOAD_FILE"; echo suspicious:=true >> "$ANVILMQ_RESULT_FILE"']
  - name: publish
    pod:
      spec:
        containers:
        - {name: main, image: "busybox:1.37", command: [echo, Published]}
  - name: alert
    pod:
      spec:
        containers:
        - {name: main, image: "busybox:1.37", command: [cat, /var/run/anvilmq/payload]}
