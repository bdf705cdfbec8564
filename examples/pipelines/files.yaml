# Downloads files into the run's workspace, counts their rows in batches, and checks the total. File N has N rows.
# Pod defaults do not reach a nested template, so the two templates share their image through a YAML anchor.
apiVersion: v1
kind: List
items:
- apiVersion: anvilmq.io/v1alpha1
  kind: FlowTemplate
  metadata: {name: count-rows}
  spec:
    params:
    - {name: names, description: The names of the files in one batch.}
    workspace: {}
    steps:
    - name: count
      job:
        resultFrom: Fields
        pod:
          spec:
            containers:
            - name: main
              image: &image busybox:1.37
              env: [{name: NAMES, value: $(params.names)}]
              command: [sh, -ec]
              args:
              - |
                cd /workspace
                rows=$(cat $NAMES)
                echo "rows:=$(echo "$rows" | wc -l)" >> "$ANVILMQ_RESULT_FILE"
    result: $(steps.count.result.rows)
- apiVersion: anvilmq.io/v1alpha1
  kind: FlowTemplate
  metadata: {name: files}
  spec:
    params:
    - {name: files, type: Integer, default: 500, description: The number of files.}
    - {name: batch, type: Integer, default: 25, description: The number of files in each batch.}
    workspace: {size: 5Gi}
    podDefaults:
      spec:
        containers:
        - name: main
          image: *image
          command: [sh, -ec]
          env: [{name: FILES, value: $(params.files)}]
    steps:
    - name: download
      job:
        pod: {spec: {containers: [{name: main, args: ['for n in $(seq $FILES); do seq $n > /workspace/orders-$n.csv; done']}]}}
    - name: list
      dependsOn: [download]
      job:
        resultFrom: LastLine  # The names of 500 files exceed the 4 KiB that Fields allows.
        pod:
          spec:
            containers:
            - name: main
              env: [{name: BATCH, value: $(params.batch)}]
              args: ['cd /workspace; echo "[$(ls *.csv | xargs -n $BATCH | sed ''s/.*/"&"/'' | paste -s -d ,)]"']
    - name: batches
      forEach: $(steps.list.result)
      parallelism: 5
      template: {name: count-rows, params: {names: $(item)}}
    - name: check
      job:
        resultFrom: Fields
        pod:
          spec:
            containers:
            - name: main
              env: [{name: COUNTS, value: $(steps.batches.result)}]
              args:
              - |
                total=$(($(echo "$COUNTS" | tr -d '[]' | tr , +)))
                echo "rows:=$total" >> "$ANVILMQ_RESULT_FILE"
                test $total = $((FILES * (FILES + 1) / 2))
    result: $(steps.check.result)
