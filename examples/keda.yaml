# Scales the Deployment in kubernetes/worker-deployment.yaml with KEDA.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: reports-worker
spec:
  scaleTargetRef:
    name: reports-worker
  minReplicaCount: 0
  maxReplicaCount: 20
  pollingInterval: 10
  triggers:
  - type: metrics-api
    metadata:
      # Replace "shop" with the broker's namespace.
      url: http://anvilmq-headless.shop.svc:9090/demand?queue=reports
      valueLocation: demand
      # The number of jobs per pod. Use the worker's --concurrency.
      targetValue: "4"
