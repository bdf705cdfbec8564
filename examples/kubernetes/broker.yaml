# You only need a Broker manifest to override the defaults from the Helm chart.
# Copy only the fields that you need. The image, storage class, priority class and issuer below are placeholders.
apiVersion: anvilmq.io/v1alpha1
kind: Broker
metadata:
  name: default
  annotations:
    argocd.argoproj.io/sync-wave: "-1"      # An earlier resource would start an empty default Broker.
    argocd.argoproj.io/sync-options: Prune=confirm,Delete=confirm
spec:
  image: registry.example.com/anvilmq/broker:1.4.0   # Omit to use the chart's broker image.
  storage:
    size: 50Gi                              # Can be increased later, but not decreased.
    storageClassName: fast-ssd
    accessMode: ReadWriteOncePod            # Requires a CSI volume. The default is ReadWriteOnce.
    deletionPolicy: Retain
  durability: Full
  resources:
    requests: {cpu: "2", memory: 1Gi}
    limits: {memory: 2Gi}
  tls:
    enabled: true                           # Uses the anvilmq-tls Secret from the Certificate below.
  auth:
    mode: Token
  env:
  - name: ANVILMQ_MAX_FLOW_NODES
    value: "2000"
  podTemplate:
    labels: {team: platform}
    priorityClassName: production-high
    nodeSelector: {kubernetes.io/arch: amd64}
    tolerations:
    - {key: dedicated, operator: Equal, value: stateful, effect: NoSchedule}
    terminationGracePeriodSeconds: 90
  networkPolicy:
    enabled: true
    from:                                   # Pods in this namespace and the operator are always allowed.
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: storefront}}
    metricsFrom:                            # KEDA and Prometheus use the HTTP port.
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: keda}}
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
---
# Requires cert-manager. Alternatively, create a kubernetes.io/tls Secret with tls.crt, tls.key and ca.crt.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: anvilmq
  annotations:
    argocd.argoproj.io/sync-wave: "-1"      # The Broker cannot start without its Secret.
spec:
  secretName: anvilmq-tls
  issuerRef: {name: internal-ca, kind: ClusterIssuer}
  usages: [server auth]
  dnsNames:
  - anvilmq
  - anvilmq.shop.svc
  - anvilmq.shop.svc.cluster.local
  - "*.anvilmq-headless.shop.svc"
