{{- define "anvilmq.selectorLabels" -}}
app.kubernetes.io/name: anvilmq-operator
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "anvilmq.labels" -}}
{{ merge (include "anvilmq.chartLabels" . | fromYaml) (.Values.commonLabels | default dict) | toYaml }}
{{- end }}

{{- define "anvilmq.chartLabels" -}}
{{ include "anvilmq.selectorLabels" . }}
app.kubernetes.io/component: operator
app.kubernetes.io/part-of: anvilmq
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* Render an image reference, preferring the digest to the tag. Takes a dict with the keys image and chart. */}}
{{- define "anvilmq.image" -}}
{{- if .image.digest -}}
{{ .image.repository }}@{{ .image.digest }}
{{- else -}}
{{ .image.repository }}:{{ .image.tag | default .chart.AppVersion }}
{{- end -}}
{{- end }}

{{/*
Render "true" for an image that has its default name and no digest. The project does not publish these names, so
pulling one from Docker Hub could run someone else's code. The operator applies the same rule to each Broker.
*/}}
{{- define "anvilmq.isLocalImage" -}}
{{- if and (has .repository (list "anvilmq/operator" "anvilmq/broker")) (not .digest) }}true{{ end -}}
{{- end }}

{{/* Render "true" if the chart installs the policy that limits who can put a pod into a JobScheduler or FlowTemplate. */}}
{{- define "anvilmq.hasPolicy" -}}
{{- $isOff := or (eq (toString .Values.workerPools) "false") (eq (toString .Values.inlineHandlers) "false") -}}
{{- if and .Values.crds.install (not $isOff) (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}true{{ end -}}
{{- end }}
