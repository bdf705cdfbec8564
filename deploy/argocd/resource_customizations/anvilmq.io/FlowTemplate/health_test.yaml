tests:
- healthStatus:
    status: Healthy
    message: ''
  inputPath: testdata/ready.yaml
- healthStatus:
    status: Degraded
    message: 'root.job.data: ''$(params.dya)'' is not known; known are params.bucket, params.day, params.notify, params.parts,
      run.date, run.id, run.time; for the two characters ''$('' themselves write ''$$('''
  inputPath: testdata/stalled.yaml
- healthStatus:
    status: Progressing
    message: the namespace has no Broker; the operator will create one unless the namespace is terminating
  inputPath: testdata/waiting.yaml
