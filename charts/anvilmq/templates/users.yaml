{{- /* Extend the built-in view, edit and admin roles. These are cluster-scoped, so they are installed with the CRDs. */ -}}
{{- if .Values.crds.install }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: anvilmq-view
  labels:
    {{- include "anvilmq.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
- apiGroups: [anvilmq.io]
  resources: [brokers, jobschedulers, flowtemplates, flowruns, queues{{ if ne (toString .Values.workerPools) "false" }}, workerpools{{ end }}]
  verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: anvilmq-edit
  labels:
    {{- include "anvilmq.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
- apiGroups: [anvilmq.io]
  resources: [brokers, jobschedulers, flowtemplates, flowruns, queues{{ if ne (toString .Values.workerPools) "false" }}, workerpools{{ end }}]
  verbs: [get, list, watch, create, update, patch, delete, deletecollection]
---
# Bind this role in a namespace to let someone read its jobs and their logs with `kubectl anvilmq`. It is not part of
# the view role, because payloads and logs can be confidential.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: anvilmq-job-viewer
  labels:
    {{- include "anvilmq.labels" . | nindent 4 }}
rules:
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [anvilmq-viewer]
  verbs: [get]
- apiGroups: [""]
  resources: [pods]
  resourceNames: [anvilmq-0]
  verbs: [get]
- apiGroups: [""]
  resources: [pods/portforward]
  resourceNames: [anvilmq-0]
  verbs: [get, create]
{{- end }}
