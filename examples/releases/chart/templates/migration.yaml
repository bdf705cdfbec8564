{{- /* Helm deletes and recreates each hook. The random part keeps the run off the template that is about to be deleted. */}}
{{- $version := printf "%v-%s" .Values.tag (randAlphaNum 8) }}
# The run comes first, so that an unfinished earlier run can clean up while its template still exists.
apiVersion: anvilmq.io/v1alpha1
kind: FlowRun
metadata:
  name: {{ .Release.Name }}-migrate
  annotations: {helm.sh/hook: "pre-install,pre-upgrade", helm.sh/hook-weight: "1"}
spec:
  templateRef: {name: {{ .Release.Name }}-migrate, version: {{ quote $version }}}
  deletionPolicy: CancelAndWait
---
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata:
  name: {{ .Release.Name }}-migrate
  annotations: {helm.sh/hook: "pre-install,pre-upgrade", helm.sh/hook-weight: "2"}
spec:
  version: {{ quote $version }}
  concurrency: {limit: 1}   # A migration waits for the previous one and for its clean-up.
  steps:
  - name: schema
    job:
      maxAttempts: 1
      pod:
        spec:
          containers:
          - {name: main, image: "registry.example.com/shop:{{ .Values.tag }}", args: [migrate]}
  finally:
  - name: unlock
    job:
      pod:
        spec:
          containers:
          - {name: main, image: "registry.example.com/shop:{{ .Values.tag }}", args: [unlock]}
