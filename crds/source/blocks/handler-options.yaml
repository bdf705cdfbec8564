http:
  description: Sends each job's payload in an HTTP request.
  $include: http
permanentExitCodes:
  description: Exit codes that fail the job even if it has attempts left.
  $include: exit-codes
startTimeoutSeconds:
  type: integer
  format: int64
  description: >-
    Fails the attempt if its pod has not started after this long. Use 0 to wait indefinitely.
    Defaults to 3,600, not counting the time until Kueue admits the Job.
  minimum: 0
  maximum: 604800
activeDeadlineSeconds:
  type: integer
  format: int64
  description: >-
    Maximum duration of all attempts of a pod's job together, from the start of the first. The
    job then fails permanently.
  minimum: 1
  maximum: 315360000
maxDisruptions:
  type: integer
  format: int64
  description: >-
    Number of evicted, preempted or deleted pods that an attempt replaces before it fails.
    Defaults to 10. To run a pod at most once, use 0 with one attempt.
  minimum: 0
  maximum: 999
lostPodTimeoutSeconds:
  type: integer
  format: int64
  description: >-
    How long to wait for a pod after its deletion deadline before its node is considered lost.
    Use 0 to wait until it has terminated. Defaults to 60.
  minimum: 0
  maximum: 604800
memoryGrowth:
  description: Gives a container more memory in its next attempt after it was killed for using too much.
  $include: memory-growth
resultFrom:
  type: string
  description: >-
    Source of a pod's result. LastLine is the last line that the first container printed, which must be
    JSON. LastLineText is that line as a string. Fields is an object made from the lines
    NAME=TEXT and NAME:=JSON in the file $ANVILMQ_RESULT_FILE. Defaults to TerminationMessage.
  enum: [TerminationMessage, LastLine, LastLineText, Fields]
podHistory:
  description: Finished Kubernetes Jobs and their pods to keep.
  $include: pod-history
