version: v2
managed:
  enabled: true
  override:
    - {file_option: go_package, value: example.com/jobs/anvilmqv1}
plugins:
  - {local: [go, tool, protoc-gen-go], out: ., opt: module=example.com/jobs}
  - {local: [go, tool, protoc-gen-go-grpc], out: ., opt: module=example.com/jobs}
