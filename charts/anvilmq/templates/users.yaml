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
{{- end }}
