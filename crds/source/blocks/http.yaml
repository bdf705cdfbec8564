type: object
x-kubernetes-validations:
- rule: has(self.url) != has(self.urlFrom)
  message: set exactly one of url and urlFrom
properties:
  urlFrom:
    type: object
    description: Source of a secret URL, such as the webhook of a chat. Errors do not show it.
    required: [secretName]
    properties:
      secretName:
        type: string
        description: Secret in the same namespace that has the URL as its key url.
        minLength: 1
        maxLength: 253
  url:
    type: string
    description: URL of the request. Redirects are not followed.
    maxLength: 2048
    pattern: ^https?://[^\s/?#]+([/?][^\s]*)?$
  headers:
    type: object
    description: Additional request headers.
    maxProperties: 32
    additionalProperties:
      type: string
      description: Value of the header.
      maxLength: 4096
  method:
    type: string
    description: Method of the request. Defaults to POST. A GET request has no body.
    enum: [POST, PUT, PATCH, DELETE, GET]
  retryStatuses:
    type: array
    description: Statuses to retry in addition to 408, 425 and 5xx, such as 401 or 404.
    maxItems: 200
    x-kubernetes-list-type: set
    items:
      type: integer
      format: int32
      description: An HTTP status.
      minimum: 300
      maximum: 499
  headersFrom:
    type: object
    description: Source of secret request headers, such as Authorization.
    required: [secretName]
    properties:
      secretName:
        type: string
        description: Secret in the same namespace. Each of its keys becomes a header.
        minLength: 1
        maxLength: 253
