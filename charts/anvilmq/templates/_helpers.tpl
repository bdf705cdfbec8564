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
Fail if the operator's image belongs to an earlier release. It would ignore the new fields of the CRDs, or reject this
chart's arguments after the running operator has been stopped. The tag shows the release if it starts with a version.
Otherwise, an upgrade to another minor version must change the image, unless every start pulls the tag again. Argo CD and
`helm template` can check only the tag.
*/}}
{{- define "anvilmq.checkOperatorImage" -}}
{{- $image := include "anvilmq.image" (dict "image" .Values.image "chart" .Chart) -}}
{{- $isOld := and (not .Values.image.digest) (regexMatch `^v?0\.([1-9]|1[01])\.0($|[^0-9])` (toString .Values.image.tag)) -}}
{{- with lookup "apps/v1" "Deployment" .Release.Namespace "anvilmq-operator" -}}
{{- $minor := `^\d+\.\d+` -}}
{{- $isUpgrade := ne (regexFind $minor (dig "metadata" "labels" "app.kubernetes.io/version" "" .)) (regexFind $minor $.Chart.AppVersion) -}}
{{- $container := first .spec.template.spec.containers -}}
{{- $isMutable := and (eq $.Values.image.pullPolicy "Always") (not $.Values.image.digest) -}}
{{- $isOld = or $isOld (and $isUpgrade (eq $container.image $image) (not $isMutable)) -}}
{{- end -}}
{{- if and $isOld (not .Values.image.skipVersionCheck) -}}
{{- fail (printf "image.%s selects %s, which appears to be from an earlier release and does not support this chart. Nothing was changed. Push the image of version %[3]s, and upgrade with --set image.tag=%[3]s,brokerImage.tag=%[3]s,image.digest=,brokerImage.digest=. If the image does contain version %[3]s, add --set image.skipVersionCheck=true." (ternary "digest" "tag" (not (empty .Values.image.digest))) $image .Chart.AppVersion) -}}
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
{{- if and .Values.crds.install (not $isOff) }}true{{ end -}}
{{- end }}
