type: object
properties:
  images:
    type: array
    description: Images. Each pattern is either * or starts with a literal registry host.
    minItems: 1
    maxItems: 64
    x-kubernetes-list-type: atomic
    items:
      type: string
      description: A name, in which * matches any text.
      minLength: 1
      maxLength: 512
      pattern: '^(\*|(localhost|[^*/]*[.:][^*/]*)/.+)$'
  secrets:
    type: array
    description: Names of Secrets.
    minItems: 1
    maxItems: 64
    x-kubernetes-list-type: atomic
    items:
      type: string
      description: A name, in which * matches any text.
      minLength: 1
      maxLength: 512
  configMaps:
    type: array
    description: Names of ConfigMaps.
    minItems: 1
    maxItems: 64
    x-kubernetes-list-type: atomic
    items:
      type: string
      description: A name, in which * matches any text.
      minLength: 1
      maxLength: 512
  claims:
    type: array
    description: Names of PersistentVolumeClaims.
    minItems: 1
    maxItems: 64
    x-kubernetes-list-type: atomic
    items:
      type: string
      description: A name, in which * matches any text.
      minLength: 1
      maxLength: 512
  serviceAccounts:
    type: array
    description: Names of service accounts.
    minItems: 1
    maxItems: 64
    x-kubernetes-list-type: atomic
    items:
      type: string
      description: A name, in which * matches any text.
      minLength: 1
      maxLength: 512
  nodes:
    type: array
    description: Values of node selectors, node affinity and tolerations.
    minItems: 1
    maxItems: 64
    x-kubernetes-list-type: atomic
    items:
      type: string
      description: A name, in which * matches any text.
      minLength: 1
      maxLength: 512
  labels:
    type: array
    description: Values of the pod's labels.
    minItems: 1
    maxItems: 64
    x-kubernetes-list-type: atomic
    items:
      type: string
      description: A name, in which * matches any text.
      minLength: 1
      maxLength: 512
