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
  uri: YW52aWxtcTovL2FudmlsbXEuc2hvcC5zdmM6NTAwNTE=
  token: YmluZGluZy10b2tlbg==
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
  uri: YW52aWxtcTovL2FudmlsbXEuc2hvcC5zdmM6NTAwNTE=
  token: MGI5ZDI5ZGNlNGQ3MmE1NTAxMWVhY2Y1NDA3NjhmOThiZDUwMmE5MjA0NDBkYzdmNzQ0MWFjYTM4YzFhYzIxMw==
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
    appProtocol: kubernetes.io/h2c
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
    appProtocol: kubernetes.io/h2c
  - name: http
    port: 9090
    protocol: TCP
    targetPort: http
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
    anvilmq.io/image: registry.test/broker:1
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
        app.kubernetes.io/name: anvilmq
        app.kubernetes.io/component: broker
        anvilmq.io/broker: default
        app.kubernetes.io/part-of: anvilmq
        app.kubernetes.io/managed-by: anvilmq-operator
      annotations:
        anvilmq.io/pod-revision: '4'
        instrumentation.opentelemetry.io/inject-python: 'false'
    spec:
      serviceAccountName: anvilmq
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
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
        image: registry.test/broker:1
        env:
        - name: ANVILMQ_DATA_DIR
          value: /data
        - name: ANVILMQ_GRPC_ADDRESS
          value: '[::]:50051'
        - name: ANVILMQ_HTTP_ADDRESS
          value: '[::]:9090'
        - name: ANVILMQ_LOCK_WAIT
          value: 60s
        - name: ANVILMQ_NAMESPACE
          value: shop
        - name: ANVILMQ_DURABILITY
          value: full
        - name: ANVILMQ_GRACE
          value: 45s
        - name: ANVILMQ_LOG_FORMAT
          value: json
        - name: ANVILMQ_AUTH
          value: token
        - name: ANVILMQ_TOKENS_FILE
          value: /etc/anvilmq/admin/tokens.yaml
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
        resources:
          requests:
            cpu: 100m
            memory: 128Mi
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
      nodeSelector:
        kubernetes.io/os: linux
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
      - ReadWriteOnce
      resources:
        requests:
          storage: 10Gi
