# A result chooses the builder image, a parameter chooses the node, and each item chooses a Secret.
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: build}
spec:
  params:
  - {name: builder, default: "registry.example.com/builders/go:1"}
  - {name: arch, default: amd64}
  - {name: regions, type: Array, default: [eu]}
  allowedNames:
    images: ["registry.example.com/builders/*"]
    secrets: [push-eu, push-us]
    nodes: [amd64, arm64]
  result: {detected: $(steps.detect.result), built: $(steps.build.result)}
  steps:
  - name: detect
    job:
      resultFrom: Fields
      pod:
        spec:
          containers:
          - name: main
            image: busybox:1.37
            env: [{name: BUILDER, value: $(params.builder)}]
            command: [sh, -ec]
            args:
            - |
              set -x
              trap 'rm -f /tmp/lock' EXIT
              echo "builder=$BUILDER" >> "$ANVILMQ_RESULT_FILE"
              echo "version=1.10" >> "$ANVILMQ_RESULT_FILE"
              echo "modules:=3" >> "$ANVILMQ_RESULT_FILE"
  - name: build
    forEach: $(params.regions)
    job:
      resultFrom: Fields
      pod:
        spec:
          nodeSelector: {kubernetes.io/arch: $(params.arch)}
          containers:
          - name: main
            image: $(steps.detect.result.builder)
            envFrom: [{secretRef: {name: push-$(item)}}]
            command: [sh, -ec, 'echo "account=$ACCOUNT" >> "$ANVILMQ_RESULT_FILE"']
