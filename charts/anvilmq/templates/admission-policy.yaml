{{- /* The right to edit a JobScheduler or a FlowTemplate must not become the right to create a pod. */ -}}
{{- if include "anvilmq.hasPolicy" . }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: anvilmq-inline-handlers
  labels:
    {{- include "anvilmq.labels" . | nindent 4 }}
  annotations:
    # The policy is in force before the CRDs accept these fields, and remains for as long as they do.
    argocd.argoproj.io/sync-wave: "-3"
    argocd.argoproj.io/sync-options: Delete=false
    helm.sh/resource-policy: keep
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
    - apiGroups: [anvilmq.io]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE]
      resources: [jobschedulers, flowtemplates]
      scope: Namespaced
  variables:
  - name: spec
    expression: dyn(object.spec)
  - name: jobs
    expression: >-
      (has(variables.spec.jobTemplate) ? [variables.spec.jobTemplate] : []) +
      (has(variables.spec.steps) ? variables.spec.steps.filter(step, has(step.job)).map(step, step.job) : []) +
      (has(variables.spec.finally) ? variables.spec.finally.filter(step, has(step.job)).map(step, step.job) : [])
  validations:
  - expression: >-
      !variables.jobs.exists(job, has(job.pod) || has(job.http)) ||
      (oldObject != null && object.spec == oldObject.spec) ||
      authorizer.group('anvilmq.io').resource('workerpools').namespace(request.namespace).check('create').allowed()
    reason: Forbidden
    message: >-
      a job with a pod or http needs permission to create workerpools.anvilmq.io in this namespace; ask for it, or set
      queue and name to use an existing worker
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: anvilmq-inline-handlers
  labels:
    {{- include "anvilmq.labels" . | nindent 4 }}
  annotations:
    argocd.argoproj.io/sync-wave: "-3"
    argocd.argoproj.io/sync-options: Delete=false
    helm.sh/resource-policy: keep
spec:
  policyName: anvilmq-inline-handlers
  validationActions: [Deny]
{{- end }}
