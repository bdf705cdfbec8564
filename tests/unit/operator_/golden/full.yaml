apiVersion: v1
kind: ServiceAccount
metadata:
  name: anvilmq
  namespace: shop
  labels:
    app.kubernetes.io/name: anvilmq
    app.kubernetes.io/component: broker
    anvilmq.io/broker: default
    app.kubernetes.io/part-of: anvilmq
    app.kubernetes.io/managed-by: anvilmq-operator
  ownerReferences:
  - apiVersion: anvilmq.io/v1alpha1
    kind: Broker
    name: default
    uid: uid-1
    controller: true
    blockOwnerDeletion: true
automountServiceAccountToken: false
---
apiVersion: v1
kind: Secret
metadata:
  name: anvilmq-admin
  namespace: shop
  labels:
    app.kubernetes.io/name: anvilmq
    app.kubernetes.io/component: broker
    anvilmq.io/broker: default
    app.kubernetes.io/part-of: anvilmq
    app.kubernetes.io/managed-by: anvilmq-operator
  annotations:
    anvilmq.io/configured: 'false'
type: Opaque
data:
  token: YWRtaW4tdG9rZW4=
  tokens.yaml: LSBuYW1lOiBhZG1pbgogIHRva2VuOiBhZG1pbi10b2tlbgogIHNjb3BlczoKICAtIHNjb3BlOiBwcm9kdWNlCiAgICBxdWV1ZXM6CiAgICAtICcqJwogIC0gc2NvcGU6IHdvcmsKICAgIHF1ZXVlczoKICAgIC0gJyonCiAgLSBzY29wZTogcmVhZAogICAgcXVldWVzOgogICAgLSAnKicKICAtIHNjb3BlOiBvcGVyYXRlCiAgICBxdWV1ZXM6CiAgICAtICcqJwogIC0gc2NvcGU6IGFkbWluCiAgICBxdWV1ZXM6CiAgICAtICcqJwotIG5hbWU6IGJpbmRpbmcKICB0b2tlbjogYmluZGluZy10b2tlbgogIHNjb3BlczoKICAtIHNjb3BlOiBwcm9kdWNlCiAgICBxdWV1ZXM6CiAgICAtICcqJwogIC0gc2NvcGU6IHdvcmsKICAgIHF1ZXVlczoKICAgIC0gJyonCiAgLSBzY29wZTogcmVhZAogICAgcXVldWVzOgogICAgLSAnKicKLSBuYW1lOiBhbnZpbG1xLXZpZXdlcgogIHRva2VuOiAwYjlkMjlkY2U0ZDcyYTU1MDExZWFjZjU0MDc2OGY5OGJkNTAyYTkyMDQ0MGRjN2Y3NDQxYWNhMzhjMWFjMjEzCiAgc2NvcGVzOgogIC0gc2NvcGU6IHJlYWQKICAgIHF1ZXVlczoKICAgIC0gJyonCg==
---
apiVersion: v1
kind: Secret
metadata:
  name: anvilmq-binding
  namespace: shop
  labels:
    app.kubernetes.io/name: anvilmq
    app.kubernetes.io/component: broker
    anvilmq.io/broker: default
    app.kubernetes.io/part-of: anvilmq
    app.kubernetes.io/managed-by: anvilmq-operator
  ownerReferences:
  - apiVersion: anvilmq.io/v1alpha1
    kind: Broker
    name: default
    uid: uid-1
    controller: true
    blockOwnerDeletion: true
type: servicebinding.io/anvilmq
data:
  type: YW52aWxtcQ==
  provider: YW52aWxtcQ==
  host: YW52aWxtcS5zaG9wLnN2Yw==
  port: NTAwNTE=
  uri: YW52aWxtcXM6Ly9hbnZpbG1xLnNob3Auc3ZjOjUwMDUx
  token: YmluZGluZy10b2tlbg==
  ca.crt: UEVN
---
apiVersion: v1
kind: Secret
metadata:
  name: anvilmq-viewer
  namespace: shop
  labels:
    app.kubernetes.io/name: anvilmq
    app.kubernetes.io/component: broker
    anvilmq.io/broker: default
    app.kubernetes.io/part-of: anvilmq
    app.kubernetes.io/managed-by: anvilmq-operator
  ownerReferences:
  - apiVersion: anvilmq.io/v1alpha1
    kind: Broker
    name: default
    uid: uid-1
    controller: true
    blockOwnerDeletion: true
type: servicebinding.io/anvilmq
data:
  type: YW52aWxtcQ==
  provider: YW52aWxtcQ==
  host: YW52aWxtcS5zaG9wLnN2Yw==
  port: NTAwNTE=
  uri: YW52aWxtcXM6Ly9hbnZpbG1xLnNob3Auc3ZjOjUwMDUx
  token: MGI5ZDI5ZGNlNGQ3MmE1NTAxMWVhY2Y1NDA3NjhmOThiZDUwMmE5MjA0NDBkYzdmNzQ0MWFjYTM4YzFhYzIxMw==
  ca.crt: UEVN
---
apiVersion: v1
kind: Service
metadata:
  name: anvilmq
  namespace: shop
  labels:
    app.kubernetes.io/name: anvilmq
    app.kubernetes.io/component: broker
    anvilmq.io/broker: default
    app.kubernetes.io/part-of: anvilmq
    app.kubernetes.io/managed-by: anvilmq-operator
  ownerReferences:
  - apiVersion: anvilmq.io/v1alpha1
    kind: Broker
    name: default
    uid: uid-1
    controller: true
    blockOwnerDeletion: true
  annotations:
    note: y
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: anvilmq
    app.kubernetes.io/component: broker
    anvilmq.io/broker: default
  ports:
  - name: grpc
    port: 50051
    protocol: TCP
    targetPort: grpc
    appProtocol: tls
---
apiVersion: v1
kind: Service
metadata:
  name: anvilmq-headless
  namespace: shop
  labels:
    app.kubernetes.io/name: anvilmq
    app.kubernetes.io/component: broker
    anvilmq.io/broker: default
    app.kubernetes.io/part-of: anvilmq
    app.kubernetes.io/managed-by: anvilmq-operator
  ownerReferences:
  - apiVersion: anvilmq.io/v1alpha1
    kind: Broker
    name: default
    uid: uid-1
    controller: true
    blockOwnerDeletion: true
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: anvilmq
    app.kubernetes.io/component: broker
    anvilmq.io/broker: default
    app.kubernetes.io/part-of: anvilmq
  ports:
  - name: grpc
    port: 50051
    protocol: TCP
    targetPort: grpc
    appProtocol: tls
  - name: http
    port: 9090
    protocol: TCP
    targetPort: http
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: anvilmq
  namespace: shop
  labels:
    app.kubernetes.io/name: anvilmq
    app.kubernetes.io/component: broker
    anvilmq.io/broker: default
    app.kubernetes.io/part-of: anvilmq
    app.kubernetes.io/managed-by: anvilmq-operator
  ownerReferences:
  - apiVersion: anvilmq.io/v1alpha1
    kind: Broker
    name: default
    uid: uid-1
    controller: true
    blockOwnerDeletion: true
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: anvilmq
      app.kubernetes.io/component: broker
      anvilmq.io/broker: default
  policyTypes:
  - Ingress
  ingress:
  - from:
    - podSelector: {}
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: anvilmq-system
      podSelector:
        matchLabels:
          app.kubernetes.io/name: anvilmq-operator
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: keda
    ports:
    - port: grpc
      protocol: TCP
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
    ports:
    - port: http
      protocol: TCP
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: anvilmq
  namespace: shop
  labels:
    app.kubernetes.io/name: anvilmq
    app.kubernetes.io/component: broker
    anvilmq.io/broker: default
    app.kubernetes.io/part-of: anvilmq
    app.kubernetes.io/managed-by: anvilmq-operator
  ownerReferences:
  - apiVersion: anvilmq.io/v1alpha1
    kind: Broker
    name: default
    uid: uid-1
    controller: true
    blockOwnerDeletion: true
  annotations:
    anvilmq.io/image: registry.test/broker:0.3.1
spec:
  replicas: 1
  serviceName: anvilmq-headless
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  revisionHistoryLimit: 3
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: anvilmq
      app.kubernetes.io/component: broker
      anvilmq.io/broker: default
  template:
    metadata:
      labels:
        team: platform
        app.kubernetes.io/name: anvilmq
        app.kubernetes.io/component: broker
        anvilmq.io/broker: default
        app.kubernetes.io/part-of: anvilmq
        app.kubernetes.io/managed-by: anvilmq-operator
      annotations:
        note: x
        anvilmq.io/pod-revision: '4'
        instrumentation.opentelemetry.io/inject-python: 'false'
    spec:
      serviceAccountName: anvilmq
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 90
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: broker
        image: registry.test/broker:0.3.1
        env:
        - name: ANVILMQ_DATA_DIR
          value: /data
        - name: ANVILMQ_GRPC_ADDRESS
          value: '[::]:50051'
        - name: ANVILMQ_HTTP_ADDRESS
          value: '[::]:9090'
        - name: ANVILMQ_LOCK_WAIT
          value: 90s
        - name: ANVILMQ_NAMESPACE
          value: shop
        - name: ANVILMQ_DURABILITY
          value: relaxed
        - name: ANVILMQ_GRACE
          value: 75s
        - name: ANVILMQ_LOG_FORMAT
          value: json
        - name: ANVILMQ_AUTH
          value: token
        - name: ANVILMQ_TOKENS_FILE
          value: /etc/anvilmq/admin/tokens.yaml
        - name: ANVILMQ_TLS_CERT_FILE
          value: /etc/anvilmq/tls/tls.crt
        - name: ANVILMQ_TLS_KEY_FILE
          value: /etc/anvilmq/tls/tls.key
        - name: ANVILMQ_MAX_FLOW_NODES
          value: '2000'
        - name: OPTIONAL_ANVILMQ_RESTART_GRACE
          value: 300s
        ports:
        - name: grpc
          containerPort: 50051
          protocol: TCP
        - name: http
          containerPort: 9090
          protocol: TCP
        startupProbe:
          httpGet:
            path: /startupz
            port: http
            scheme: HTTP
          periodSeconds: 1
          timeoutSeconds: 5
          failureThreshold: 3600
        readinessProbe:
          httpGet:
            path: /readyz
            port: http
            scheme: HTTP
          periodSeconds: 5
          timeoutSeconds: 5
          failureThreshold: 2
        livenessProbe:
          httpGet:
            path: /livez
            port: http
            scheme: HTTP
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 12
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
        terminationMessagePath: /dev/termination-log
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - name: data
          mountPath: /data
        - name: tmp
          mountPath: /tmp
        - name: run
          mountPath: /run/anvilmq
        - name: admin
          mountPath: /etc/anvilmq/admin
          readOnly: true
        - name: tls
          mountPath: /etc/anvilmq/tls
          readOnly: true
        resources:
          requests:
            cpu: '2'
            memory: 1Gi
          limits:
            memory: 2Gi
      volumes:
      - name: tmp
        emptyDir:
          sizeLimit: 256Mi
      - name: run
        emptyDir:
          sizeLimit: 16Mi
      - name: admin
        secret:
          secretName: anvilmq-admin
          items:
          - key: tokens.yaml
            path: tokens.yaml
          defaultMode: 288
      - name: tls
        secret:
          secretName: anvilmq-tls
          items:
          - key: tls.crt
            path: tls.crt
          - key: tls.key
            path: tls.key
          defaultMode: 288
      nodeSelector:
        kubernetes.io/os: linux
        kubernetes.io/arch: amd64
      tolerations:
      - key: dedicated
        operator: Equal
        value: stateful
        effect: NoSchedule
      priorityClassName: high
      imagePullSecrets:
      - name: registry
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
      labels:
        app.kubernetes.io/name: anvilmq
        app.kubernetes.io/component: broker
        anvilmq.io/broker: default
        app.kubernetes.io/part-of: anvilmq
        app.kubernetes.io/managed-by: anvilmq-operator
    spec:
      accessModes:
      - ReadWriteOncePod
      resources:
        requests:
          storage: 50Gi
      storageClassName: fast
