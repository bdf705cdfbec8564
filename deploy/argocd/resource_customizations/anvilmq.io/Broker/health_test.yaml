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
    status: Healthy
    message: ''
  inputPath: testdata/resizing.yaml
- healthStatus:
    status: Degraded
    message: the storage class does not allow volume expansion
  inputPath: testdata/stalled.yaml
- healthStatus:
    status: Progressing
    message: 'Unschedulable: 0/1 nodes are available: pod has unbound immediate PersistentVolumeClaims. not found'
  inputPath: testdata/waiting.yaml
