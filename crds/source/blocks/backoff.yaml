type: object
properties:
  type:
    type: string
    description: >-
      Backoff strategy. Fixed waits delaySeconds before every retry. Exponential doubles the delay
      after each retry. Defaults to Exponential.
    enum: [Fixed, Exponential]
  delaySeconds:
    type: integer
    format: int64
    description: Delay before the first retry, in seconds.
    minimum: 0
    maximum: 604800
  maxDelaySeconds:
    type: integer
    format: int64
    description: Maximum delay between retries, in seconds.
    minimum: 0
    maximum: 604800
  jitterPercent:
    type: integer
    format: int32
    description: Maximum percentage by which each delay is randomly shortened.
    minimum: 0
    maximum: 100
