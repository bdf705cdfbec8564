type: array
maxItems: 32
x-kubernetes-list-type: atomic
items:
  type: string
  description: The reason of a condition.
  maxLength: 64
