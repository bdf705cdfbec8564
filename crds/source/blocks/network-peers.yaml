type: array
maxItems: 32
x-kubernetes-list-type: atomic
items:
  type: object
  description: >-
    A NetworkPolicy peer. If both namespaceSelector and podSelector are set, a pod must match both.
  properties:
    namespaceSelector:
      type: object
      description: Selects namespaces by label. An empty selector matches all namespaces.
      properties:
        matchLabels:
          type: object
          description: Labels that must all match.
          maxProperties: 32
          additionalProperties:
            type: string
            description: Value of the label.
            maxLength: 63
        matchExpressions:
          type: array
          description: Label selector requirements that must all match.
          maxItems: 32
          x-kubernetes-list-type: atomic
          items:
            type: object
            description: A label selector requirement.
            required: [key, operator]
            properties:
              key:
                type: string
                description: Key of the label.
                maxLength: 317
              operator:
                type: string
                description: Operator used to compare the label with the values.
                enum: [In, NotIn, Exists, DoesNotExist]
              values:
                type: array
                description: >-
                  Values for the In and NotIn operators. Omit them for Exists and DoesNotExist.
                maxItems: 64
                x-kubernetes-list-type: atomic
                items:
                  type: string
                  description: A label value to compare with.
                  maxLength: 63
    podSelector:
      type: object
      description: >-
        Selects pods by label, in this namespace unless namespaceSelector is also set. An empty
        selector matches all pods.
      properties:
        matchLabels:
          type: object
          description: Labels that must all match.
          maxProperties: 32
          additionalProperties:
            type: string
            description: Value of the label.
            maxLength: 63
        matchExpressions:
          type: array
          description: Label selector requirements that must all match.
          maxItems: 32
          x-kubernetes-list-type: atomic
          items:
            type: object
            description: A label selector requirement.
            required: [key, operator]
            properties:
              key:
                type: string
                description: Key of the label.
                maxLength: 317
              operator:
                type: string
                description: Operator used to compare the label with the values.
                enum: [In, NotIn, Exists, DoesNotExist]
              values:
                type: array
                description: >-
                  Values for the In and NotIn operators. Omit them for Exists and DoesNotExist.
                maxItems: 64
                x-kubernetes-list-type: atomic
                items:
                  type: string
                  description: A label value to compare with.
                  maxLength: 63
    ipBlock:
      type: object
      description: Selects an IP address range. Cannot be combined with a selector.
      required: [cidr]
      properties:
        cidr:
          type: string
          description: Address range in CIDR notation, such as 10.0.0.0/8.
          maxLength: 49
        except:
          type: array
          description: Address ranges to exclude from cidr.
          maxItems: 32
          x-kubernetes-list-type: atomic
          items:
            type: string
            description: Address range in CIDR notation.
            maxLength: 49
