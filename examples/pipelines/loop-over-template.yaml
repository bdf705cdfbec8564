# Each item runs the whole `release` template, and gets the `result` that it declares.
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: release}
spec:
  params:
  - name: service
  podDefaults:
    spec:
      containers: [{name: main, image: "busybox:1.37", command: [sh, -ec]}]
  steps:
  - name: build
    job:
      resultFrom: Fields
      pod:
        spec:
          containers:
          - name: main
            env: [{name: SERVICE, value: $(params.service)}]
            args: ['echo "image=$SERVICE:v2" >> "$ANVILMQ_RESULT_FILE"']
  - name: push
    job:
      pod:
        spec:
          containers:
          - name: main
            env: [{name: IMAGE, value: $(steps.build.result.image)}]
            args: ['echo "pushed $IMAGE"']
  result: $(steps.build.result.image)
---
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: loop-over-template}
spec:
  steps:
  - name: services
    forEach: [api, web]
    parallelism: 1
    template: {name: release, params: {service: $(item)}}
  result: $(steps.services.result)
