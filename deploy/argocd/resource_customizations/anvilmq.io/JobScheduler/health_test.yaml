tests:
- healthStatus:
    status: Progressing
    message: the operator has not observed this generation yet
  inputPath: testdata/edited.yaml
- healthStatus:
    status: Healthy
    message: ''
  inputPath: testdata/ready.yaml
- healthStatus:
    status: Degraded
    message: 'scheduler ''nightly'' belongs to JobScheduler test-94c723/nightly: take another name'
  inputPath: testdata/stalled.yaml
- healthStatus:
    status: Healthy
    message: suspended
  inputPath: testdata/suspended.yaml
- healthStatus:
    status: Progressing
    message: the namespace has no Broker; the operator will create one unless the namespace is terminating
  inputPath: testdata/waiting.yaml
