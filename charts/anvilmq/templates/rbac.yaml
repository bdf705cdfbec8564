{{- /* These rules go into a ClusterRole, or into one Role per namespace if watchNamespaces is set. */ -}}
{{- define "anvilmq.rules" -}}
- apiGroups: [anvilmq.io]
  resources: [brokers]
  verbs: [get, list, watch, create, patch]
- apiGroups: [anvilmq.io]
  resources: [jobschedulers, flowtemplates, queues]
  verbs: [get, list, watch]
- apiGroups: [anvilmq.io]
  resources: [flowruns]
  verbs: [get, list, watch, patch, delete]
- apiGroups: [anvilmq.io]
  resources: [brokers/status, jobschedulers/status, flowtemplates/status, flowruns/status, queues/status]
  verbs: [get, patch]
# The OwnerReferencesPermissionEnforcement admission plugin requires this to set blockOwnerDeletion.
- apiGroups: [anvilmq.io]
  resources: [brokers/finalizers]
  verbs: [update]
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [apps]
  resources: [deployments]
  verbs: [get, list, watch]
- apiGroups: [apps]
  resources: [deployments]
  resourceNames: [anvilmq, anvilmq-dashboard]
  verbs: [create, patch, delete]
# A JobScheduler reports an active CronJob that has its name.
- apiGroups: [batch]
  resources: [cronjobs]
  verbs: [list]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  resourceNames: [anvilmq]
  verbs: [get, create, patch, delete]
- apiGroups: [""]
  resources: [services, serviceaccounts]
  verbs: [get, create, patch, delete]
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [get, create, patch, delete]
# Secrets are accessed only by name. resourceNames also works for create, because the operator uses server-side apply.
# OwnerReferencesPermissionEnforcement requires the delete permission to change a Secret's owner.
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [anvilmq-binding, anvilmq-admin, anvilmq-viewer, anvilmq-link, anvilmq-auto-tls]
  verbs: [get, create, patch, delete]
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [anvilmq-tls{{ if (.Values.notices).allowedHosts }}, anvilmq-notices{{ end }}]
  verbs: [get]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get, patch]
# The operator deletes the claim only if it was never bound. OwnerReferencesPermissionEnforcement also requires this.
# It creates the claim for a migration from PostgreSQL.
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  resourceNames: [data-anvilmq-0]
  verbs: [create, delete]
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, delete]
# These pods migrate data between stores and restore backups. The first reports its progress in its log.
- apiGroups: [""]
  resources: [pods]
  resourceNames: [anvilmq-migrate, anvilmq-restore]
  verbs: [create, patch]
- apiGroups: [""]
  resources: [pods/log]
  resourceNames: [anvilmq-migrate]
  verbs: [get]
- apiGroups: [""]
  resources: [namespaces]
  verbs: [get]
- apiGroups: [""]
  resources: [events]
  verbs: [create, list, patch]
{{- if ne (toString .Values.workerPools) "false" }}
- apiGroups: [anvilmq.io]
  resources: [workerpools]
  verbs: [get, list, watch]
# This pool runs the pods and HTTP requests that are written inside JobSchedulers and FlowTemplates.
- apiGroups: [anvilmq.io]
  resources: [workerpools]
  resourceNames: [anvilmq-runner]
  verbs: [create, patch, delete]
- apiGroups: [anvilmq.io]
  resources: [workerpools/status]
  verbs: [get, patch]
- apiGroups: [apps]
  resources: [deployments]
  verbs: [create, patch, delete]
# These hold the pods that the runs of a FlowTemplate are pinned to.
- apiGroups: [apps]
  resources: [controllerrevisions]
  verbs: [get, list, create, delete]
# The operator validates the pod templates of handlers with a dry run.
- apiGroups: [""]
  resources: [pods]
  verbs: [create]
# The operator binds the runner's role for pools that have pod handlers.
- apiGroups: [rbac.authorization.k8s.io]
  resources: [rolebindings]
  verbs: [get, create, patch, delete]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [{{ if .Values.watchNamespaces }}roles{{ else }}clusterroles{{ end }}]
  resourceNames: [anvilmq-runner, anvilmq-runner-read-only]
  verbs: [bind]
{{- end }}
{{- end }}
{{- if .Values.watchNamespaces }}
{{- range .Values.watchNamespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: anvilmq-operator
  namespace: {{ . }}
  labels:
    {{- include "anvilmq.labels" $ | nindent 4 }}
rules:
{{ include "anvilmq.rules" $ }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: anvilmq-operator
  namespace: {{ . }}
  labels:
    {{- include "anvilmq.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: anvilmq-operator
subjects:
- kind: ServiceAccount
  name: anvilmq-operator
  namespace: {{ $.Release.Namespace }}
{{- end }}
{{- else }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: anvilmq-operator
  labels:
    {{- include "anvilmq.labels" . | nindent 4 }}
rules:
{{ include "anvilmq.rules" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: anvilmq-operator
  labels:
    {{- include "anvilmq.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: anvilmq-operator
subjects:
- kind: ServiceAccount
  name: anvilmq-operator
  namespace: {{ .Release.Namespace }}
{{- end }}
