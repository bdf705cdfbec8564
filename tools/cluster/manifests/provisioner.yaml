# Runs provisioner.py in the operator image, which already contains a Kubernetes client.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: e2e-local
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
provisioner: e2e.local/provisioner
allowVolumeExpansion: true
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: provisioner}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: e2e-provisioner}
rules:
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list, watch]}
- {apiGroups: [""], resources: [persistentvolumes], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: e2e-provisioner}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: e2e-provisioner}
subjects:
- {kind: ServiceAccount, name: provisioner, namespace: kube-system}
---
apiVersion: v1
kind: Pod
metadata: {name: provisioner}
spec:
  # Nothing would replace this pod if a test of node pressure evicted it.
  priorityClassName: system-cluster-critical
  serviceAccountName: provisioner
  nodeSelector: {node-role.kubernetes.io/control-plane: ""}
  tolerations: [{operator: Exists}]
  securityContext: {runAsUser: 0}
  containers:
  - name: provisioner
    image: e2e.local/anvilmq:e2e
    imagePullPolicy: Never
    command: [python, /code/provisioner.py, e2e-local, /var/e2e-volumes]
    resources:
      requests: {cpu: 50m}
    volumeMounts:
    - {name: code, mountPath: /code}
    - {name: volumes, mountPath: /var/e2e-volumes}
  volumes:
  - name: code
    configMap: {name: provisioner}
  - name: volumes
    hostPath: {path: /var/e2e-volumes, type: DirectoryOrCreate}
