{{ include "anvilmq.checkOperatorImage" . -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: anvilmq-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "anvilmq.labels" . | nindent 4 }}
spec:
  replicas: 1
  strategy:
    type: Recreate
  revisionHistoryLimit: 3
  selector:
    matchLabels:
      {{- include "anvilmq.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- with omit (merge (dict) .Values.podTemplate.labels (.Values.commonLabels | default dict)) "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/component" "app.kubernetes.io/part-of" }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- include "anvilmq.selectorLabels" . | nindent 8 }}
        app.kubernetes.io/component: operator
        app.kubernetes.io/part-of: anvilmq
      annotations:
        {{- $defaults := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "tmp" "instrumentation.opentelemetry.io/inject-python" "false" }}
        {{- mergeOverwrite $defaults (omit .Values.podTemplate.annotations "anvilmq.io/broker-defaults") | toYaml | nindent 8 }}
        anvilmq.io/broker-defaults: {{ toYaml .Values.brokerDefaults | sha256sum }}
    spec:
      serviceAccountName: anvilmq-operator
      automountServiceAccountToken: true
      # Service links would inject variables such as ANVILMQ_OPERATOR_PORT, which look like operator settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        {{- if hasKey .Values.podTemplate "securityContext" }}
        {{- range $name, $id := .Values.podTemplate.securityContext }}
        {{ $name }}: {{ int64 $id }}
        {{- end }}
        {{- else }}
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        {{- end }}
        seccompProfile:
          type: RuntimeDefault
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with merge (dict) (.Values.podTemplate.nodeSelector | default dict) (dict "kubernetes.io/os" "linux") }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- /* Leave a lost node after 20 seconds instead of five minutes, unless a value covers its taint. */}}
      {{- $tolerations := .Values.podTemplate.tolerations | default list }}
      {{- $covered := list }}
      {{- range $tolerations }}
      {{- if eq (.effect | default "NoExecute") "NoExecute" }}
      {{- $covered = append $covered (.key | default "") }}
      {{- end }}
      {{- end }}
      {{- range list "node.kubernetes.io/not-ready" "node.kubernetes.io/unreachable" }}
      {{- if not (or (has . $covered) (has "" $covered)) }}
      {{- $tolerations = append $tolerations (dict "key" . "operator" "Exists" "effect" "NoExecute" "tolerationSeconds" 20) }}
      {{- end }}
      {{- end }}
      tolerations:
        {{- toYaml $tolerations | nindent 8 }}
      {{- with .Values.podTemplate.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.podTemplate.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      containers:
      - name: operator
        image: {{ include "anvilmq.image" (dict "image" .Values.image "chart" .Chart) | quote }}
        imagePullPolicy: {{ if include "anvilmq.isLocalImage" .Values.image }}Never{{ else }}{{ .Values.image.pullPolicy }}{{ end }}
        command: [anvilmq-operator]
        args:
        - --manager={{ .Release.Namespace }}/{{ .Release.Name }}
        {{- range .Values.watchNamespaces }}
        - --watch-namespace={{ . }}
        {{- end }}
        - --broker-image={{ include "anvilmq.image" (dict "image" .Values.brokerImage "chart" .Chart) }}
        - --broker-defaults=/etc/anvilmq-operator/broker-defaults.yaml
        {{- if hasKey .Values "maxConcurrentUpgrades" }}
        - --max-concurrent-upgrades={{ int .Values.maxConcurrentUpgrades }}
        {{- end }}
        - --http-address=[::]:8080
        - --log-level={{ .Values.log.level }}
        - --log-format={{ .Values.log.format }}
        {{- if eq (toString .Values.implicitBrokers) "false" }}
        - --implicit-brokers=0
        {{- end }}
        {{- if ne (toString .Values.workerPools) "false" }}
        - --runner-image={{ include "anvilmq.image" (dict "image" .Values.image "chart" .Chart) }}
        - --runner-image-pull-policy={{ if include "anvilmq.isLocalImage" .Values.image }}Never{{ else }}{{ .Values.image.pullPolicy }}{{ end }}
        {{- if or (include "anvilmq.hasPolicy" .) (eq (toString .Values.inlineHandlers) "true") }}
        - --inline-handlers=1
        {{- end }}
        {{- with .Values.runnerDefaults }}
        - {{ printf "--runner-defaults=%s" (toJson .) | quote }}
        {{- end }}
        {{- else }}
        - --worker-pools=0
        {{- end }}
        {{- with .Values.notices }}
        {{- if .secretName }}
        - --notice-secret=/etc/anvilmq-notices
        {{- end }}
        {{- with .allowedHosts }}
        - {{ printf "--notice-hosts=%s" (join "," .) | quote }}
        {{- end }}
        {{- if eq (toString .brokerProblems) "false" }}
        - --notice-problems=0
        {{- end }}
        {{- if .includeErrors }}
        - --notice-errors=1
        {{- end }}
        {{- with .clusterName }}
        - {{ printf "--notice-cluster=%s" . | quote }}
        {{- end }}
        {{- with .dashboardUrl }}
        - {{ printf "--notice-dashboard-url=%s" . | quote }}
        {{- end }}
        {{- with .proxy }}
        - {{ printf "--notice-proxy=%s" . | quote }}
        {{- end }}
        {{- with .repeatSeconds }}
        - --notice-repeat-seconds={{ . }}
        {{- end }}
        {{- end }}
        {{- range $name, $seconds := .Values.timers }}
        - --{{ kebabcase $name }}={{ $seconds }}
        {{- end }}
        ports:
        - name: http
          containerPort: 8080
          protocol: TCP
        # Importing the program can take minutes on a busy node.
        startupProbe:
          httpGet:
            path: /healthz
            port: http
          periodSeconds: 1
          timeoutSeconds: 5
          failureThreshold: 600
        readinessProbe:
          httpGet:
            path: /readyz
            port: http
          periodSeconds: 5
          timeoutSeconds: 3
          failureThreshold: 2
        livenessProbe:
          httpGet:
            path: /healthz
            port: http
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        resources:
          {{- toYaml .Values.resources | nindent 10 }}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - name: config
          mountPath: /etc/anvilmq-operator
          readOnly: true
        - name: tmp
          mountPath: /tmp
        {{- if (.Values.notices).secretName }}
        - name: notices
          mountPath: /etc/anvilmq-notices
          readOnly: true
        {{- end }}
      volumes:
      {{- with (.Values.notices).secretName }}
      # A missing Secret must not stop the operator, which reports it in the status of each affected Broker.
      - name: notices
        secret:
          secretName: {{ quote . }}
          optional: true
      {{- end }}
      - name: config
        configMap:
          name: anvilmq-operator
      - name: tmp
        emptyDir:
          sizeLimit: 64Mi
