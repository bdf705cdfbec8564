# Settings for the queue "mail". A queue also works without a Queue resource, with the default settings.
apiVersion: anvilmq.io/v1alpha1
kind: Queue
metadata:
  name: mail
spec:
  queueName: mail                  # Defaults to metadata.name, which a Kustomize namePrefix would change.
  maxActive: 20                    # Running jobs across all workers.
  rateLimit:
    max: 100
    windowSeconds: 60
  maxJobs: 1000000                 # Reject new jobs while this many are unfinished.
  jobDefaults:
    maxAttempts: 5
    backoff:
      type: Exponential
      delaySeconds: 10
  retention:
    completedSeconds: 3600
    maxCompleted: 100000           # Defaults to a million.
    maxFailed: 50000
  groups:
    onFailure: Halt                # Stop a group when one of its jobs fails permanently.
