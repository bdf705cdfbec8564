tests:
- healthStatus:
    status: Healthy
    message: ''
  inputPath: testdata/ready.yaml
- healthStatus:
    status: Degraded
    message: queue 'mail' is managed by Queue shop/other; use another name
  inputPath: testdata/stalled.yaml
