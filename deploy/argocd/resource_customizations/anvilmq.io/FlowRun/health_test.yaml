tests:
- healthStatus:
    status: Progressing
    message: the operator has not observed this generation yet
  inputPath: testdata/edited.yaml
- healthStatus:
    status: Degraded
    message: 'parameters_json: dya is not a parameter of this template; did you mean ''day''?'
  inputPath: testdata/failed.yaml
- healthStatus:
    status: Progressing
    message: ''
  inputPath: testdata/running.yaml
- healthStatus:
    status: Healthy
    message: ''
  inputPath: testdata/succeeded.yaml
- healthStatus:
    status: Progressing
    message: the namespace has no Broker; the operator will create one unless the namespace is terminating
  inputPath: testdata/waiting.yaml
