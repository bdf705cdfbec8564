type: object
required: [spec]
properties:
  metadata:
    type: object
    description: Labels and annotations of each pod.
    maxProperties: 16
    x-kubernetes-preserve-unknown-fields: true
  spec:
    type: object
    description: A pod spec. The operator validates it and reports errors in the status.
    maxProperties: 64
    x-kubernetes-preserve-unknown-fields: true
