{{- /* The permissions of a WorkerPool's runner. The operator binds them only in the pool's own namespace. */ -}}
{{- if ne (toString .Values.workerPools) "false" }}
{{- range .Values.watchNamespaces | default (list "") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ if . }}Role{{ else }}ClusterRole{{ end }}
metadata:
  name: anvilmq-runner
  {{- with . }}
  namespace: {{ . }}
  {{- end }}
  labels:
    {{- include "anvilmq.labels" $ | nindent 4 }}
rules:
- apiGroups: [anvilmq.io]
  resources: [workerpools]
  resourceNames: [anvilmq-runner]
  verbs: [get, watch]
# The runner checks that a Job's owner exists. OwnerReferencesPermissionEnforcement requires the second rule.
- apiGroups: [anvilmq.io]
  resources: [jobschedulers, flowtemplates]
  verbs: [get]
- apiGroups: [anvilmq.io]
  resources: [jobschedulers/finalizers, flowtemplates/finalizers]
  verbs: [update]
- apiGroups: [apps]
  resources: [controllerrevisions]
  verbs: [get]
- apiGroups: [batch]
  resources: [jobs]
  verbs: [get, list, watch, create, patch, delete]
# These are the workspaces of flows. The runner cannot change or delete a claim, and deletes the Job that owns it instead.
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get, create]
- apiGroups: [""]
  resources: [pods]
  verbs: [list, watch]
- apiGroups: [""]
  resources: [pods/log]
  verbs: [get]
- apiGroups: [""]
  resources: [events]
  verbs: [list, create]
---
# A runner that has only HTTP handlers reads the revisions of pinned runs, and cannot change anything.
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ if . }}Role{{ else }}ClusterRole{{ end }}
metadata:
  name: anvilmq-runner-read-only
  {{- with . }}
  namespace: {{ . }}
  {{- end }}
  labels:
    {{- include "anvilmq.labels" $ | nindent 4 }}
rules:
- apiGroups: [anvilmq.io]
  resources: [workerpools]
  resourceNames: [anvilmq-runner]
  verbs: [get, watch]
- apiGroups: [anvilmq.io]
  resources: [jobschedulers, flowtemplates]
  verbs: [get]
- apiGroups: [apps]
  resources: [controllerrevisions]
  verbs: [get]
# The runner keeps its watches open, because its pool can gain a pod handler without a restart.
- apiGroups: [batch]
  resources: [jobs]
  verbs: [list, watch]
- apiGroups: [""]
  resources: [pods]
  verbs: [list, watch]
{{- end }}
{{- end }}
