{{- if .Values.monitoring.podMonitors.enabled }}
{{- range $component := list "broker" "operator" "worker" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: anvilmq-{{ $component }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- merge (include "anvilmq.labels" $ | fromYaml) $.Values.monitoring.labels | toYaml | nindent 4 }}
spec:
  {{- if ne $component "operator" }}
  namespaceSelector:
    {{- if $.Values.watchNamespaces }}
    matchNames: {{ toJson $.Values.watchNamespaces }}
    {{- else }}
    any: true
    {{- end }}
  selector:
    matchLabels:
      app.kubernetes.io/name: anvilmq
      app.kubernetes.io/component: {{ $component }}
  {{- else }}
  selector:
    matchLabels:
      {{- include "anvilmq.selectorLabels" $ | nindent 6 }}
  {{- end }}
  podMetricsEndpoints:
  - port: http
    path: /metrics
    interval: {{ $.Values.monitoring.podMonitors.interval }}
    relabelings:
    - action: replace
      targetLabel: job
      replacement: anvilmq-{{ $component }}
{{- end }}
{{- end }}
