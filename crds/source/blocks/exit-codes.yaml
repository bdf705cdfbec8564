type: array
maxItems: 255
x-kubernetes-list-type: set
items:
  type: integer
  format: int32
  description: An exit code.
  minimum: 1
  maximum: 255
