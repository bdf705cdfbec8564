apiVersion: anvilmq.io/v1alpha1
kind: FlowRun
metadata:
  name: one
  namespace: test-c51482
  generation: 1
spec:
  deletionPolicy: Cancel
  params:
    day: '2026-11-30'
  templateRef:
    name: t-test-c51482
status:
  conditions:
  - lastTransitionTime: '2026-12-01T01:30:13Z'
    message: the namespace has no Broker; the operator will create one unless the namespace is terminating
    observedGeneration: 1
    reason: BrokerMissing
    status: Unknown
    type: Succeeded
  - lastTransitionTime: '2026-12-01T01:30:13Z'
    message: the namespace has no Broker; the operator will create one unless the namespace is terminating
    observedGeneration: 1
    reason: Retrying
    status: 'True'
    type: Reconciling
  - lastTransitionTime: '2026-12-01T01:30:13Z'
    message: ''
    observedGeneration: 1
    reason: OK
    status: 'False'
    type: Stalled
  observedGeneration: 1
