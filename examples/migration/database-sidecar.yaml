# The database is a native sidecar. Kubernetes starts the tests when its port is open, and stops it when they end.
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: database-sidecar}
spec:
  steps:
  - name: test
    job:
      pod:
        spec:
          initContainers:
          - name: database
            image: registry.example.com/postgres:18
            restartPolicy: Always
            env: [{name: POSTGRES_PASSWORD, value: only-for-tests}]
            startupProbe: {tcpSocket: {port: 5432}, periodSeconds: 1, failureThreshold: 120}
          containers:
          - name: main
            image: registry.example.com/shop/tests:1
            env: [{name: DATABASE_URL, value: "postgresql://postgres:only-for-tests@127.0.0.1:5432/postgres"}]
