tests:
- healthStatus:
    status: Healthy
    message: the pool has no replicas until a job needs one
  inputPath: testdata/idle.yaml
- healthStatus:
    status: Progressing
    message: waiting for a worker to start
  inputPath: testdata/starting.yaml
- healthStatus:
    status: Degraded
    message: 'pod anvilmq-pool-reports-0: ErrImagePull'
  inputPath: testdata/failed.yaml
