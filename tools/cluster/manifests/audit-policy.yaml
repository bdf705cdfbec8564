# The operator benchmark counts API writes in the audit log.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: Metadata
  users: ["system:serviceaccount:anvilmq-system:anvilmq-operator"]
