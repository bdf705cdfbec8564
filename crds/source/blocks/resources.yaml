type: object
properties:
  requests:
    type: object
    description: Resources to reserve for the container, such as cpu and memory.
    maxProperties: 16
    additionalProperties:
      description: A quantity, such as 500m or 1Gi.
      anyOf:
      - type: integer
      - type: string
      x-kubernetes-int-or-string: true
      maxLength: 32
      pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
  limits:
    type: object
    description: Maximum resources that the container can use, such as cpu and memory.
    maxProperties: 16
    additionalProperties:
      description: A quantity, such as 500m or 1Gi.
      anyOf:
      - type: integer
      - type: string
      x-kubernetes-int-or-string: true
      maxLength: 32
      pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
