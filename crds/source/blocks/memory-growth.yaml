type: object
required: [max]
properties:
  factor:
    type: number
    description: Multiplies the container's memory request and limit after each kill. Defaults to 2.
    minimum: 1.1
    maximum: 10
  max:
    type: string
    description: Largest memory limit that the growth sets, such as 8Gi.
    maxLength: 32
    pattern: ^[1-9][0-9]*(\.[0-9]+)?([MGT]i?)$
