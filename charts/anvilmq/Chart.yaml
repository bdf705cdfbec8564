apiVersion: v2
name: anvilmq
description: The operator for AnvilMQ, a durable job broker for Kubernetes.
type: application
version: 0.12.0
# Default tag for the operator and broker images.
appVersion: 0.12.0
kubeVersion: ">=1.33.0-0"
keywords: [jobs, queue, scheduler, cron, operator]
