nameReference:
- group: anvilmq.io
  kind: FlowTemplate
  fieldSpecs:
  - {group: anvilmq.io, kind: FlowRun, path: spec/templateRef/name}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/flow/templateRef/name}
