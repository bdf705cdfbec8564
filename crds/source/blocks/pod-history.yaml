type: object
properties:
  succeeded:
    type: integer
    format: int64
    description: Number of succeeded Jobs to keep. Defaults to 3.
    minimum: 0
    maximum: 1000
  failed:
    type: integer
    format: int64
    description: Number of failed Jobs to keep. Defaults to 1.
    minimum: 0
    maximum: 1000
  ttlSeconds:
    type: integer
    format: int64
    description: Also deletes a Job this long after it finished.
    minimum: 0
    maximum: 315360000
