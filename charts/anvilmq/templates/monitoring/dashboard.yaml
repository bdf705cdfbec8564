{{- if .Values.monitoring.dashboard.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: anvilmq-grafana-dashboard
  namespace: {{ .Values.monitoring.dashboard.namespace | default .Release.Namespace | quote }}
  labels:
    {{- merge (include "anvilmq.labels" . | fromYaml) .Values.monitoring.labels (dict "grafana_dashboard" "1") | toYaml | nindent 4 }}
data:
  anvilmq.json: |
    {{- .Files.Get "dashboards/anvilmq.json" | nindent 4 }}
{{- end }}
