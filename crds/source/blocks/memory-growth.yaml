type: object
required: [max]
properties:
  factorPercent:
    type: integer
    format: int32
    description: Memory of the next attempt, as a percentage of what the killed container had. Defaults to 200.
    minimum: 110
    maximum: 1000
  max:
    type: string
    description: Largest memory limit that the growth sets, such as 8Gi.
    maxLength: 32
    pattern: ^[1-9][0-9]*(\.[0-9]+)?([MGT]i?)$
