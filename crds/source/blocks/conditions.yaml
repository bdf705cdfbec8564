type: array
maxItems: 16
x-kubernetes-list-type: map
x-kubernetes-list-map-keys: [type]
items:
  type: object
  description: A condition describes one aspect of the resource's current state.
  required: [type, status, lastTransitionTime, reason, message]
  properties:
    type:
      type: string
      description: Type of the condition.
      minLength: 1
      maxLength: 316
    status:
      type: string
      description: Status of the condition.
      enum: ['True', 'False', Unknown]
    observedGeneration:
      type: integer
      format: int64
      description: The metadata.generation that the condition is based on.
      minimum: 0
    lastTransitionTime:
      type: string
      format: date-time
      description: Time when the condition last changed its status.
      maxLength: 64
    reason:
      type: string
      description: Machine-readable reason for the status.
      minLength: 1
      maxLength: 128
      pattern: ^[A-Za-z][A-Za-z0-9]*$
    message:
      type: string
      description: Human-readable explanation of the status, with a suggested fix where applicable.
      maxLength: 32768
