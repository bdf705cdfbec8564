apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata:
  name: t-test-c51482
  namespace: test-c51482
  generation: 1
spec:
  nodes:
  - job:
      data:
        day: $(params.day)
      name: publish
      queue: test-c51482
    name: publish
  - job:
      name: load
      queue: test-c51482
    name: load
    onFailure: FailParent
    parent: publish
  - job:
      name: thumbnails
      queue: test-c51482
    name: thumbnails
    parent: publish
  params:
  - name: day
    type: String
status:
  conditions:
  - lastTransitionTime: '2026-12-01T01:30:13Z'
    message: the namespace has no Broker; the operator will create one unless the namespace is terminating
    observedGeneration: 1
    reason: BrokerMissing
    status: 'False'
    type: Ready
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
  - lastTransitionTime: '2026-12-01T01:30:13Z'
    message: ''
    observedGeneration: 1
    reason: Active
    status: 'False'
    type: Suspended
  observedGeneration: 1
