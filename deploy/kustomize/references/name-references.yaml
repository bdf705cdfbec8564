nameReference:
- group: anvilmq.io
  kind: FlowTemplate
  fieldSpecs:
  - {group: anvilmq.io, kind: FlowRun, path: spec/templateRef/name}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/flow/templateRef/name}
- version: v1
  kind: ConfigMap
  fieldSpecs:
  - {group: anvilmq.io, kind: WorkerPool, path: spec/env/valueFrom/configMapKeyRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/containers/env/valueFrom/configMapKeyRef/name}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/containers/env/valueFrom/configMapKeyRef/name}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/containers/env/valueFrom/configMapKeyRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/containers/envFrom/configMapRef/name}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/containers/envFrom/configMapRef/name}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/containers/envFrom/configMapRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/initContainers/env/valueFrom/configMapKeyRef/name}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/initContainers/env/valueFrom/configMapKeyRef/name}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/initContainers/env/valueFrom/configMapKeyRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/initContainers/envFrom/configMapRef/name}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/initContainers/envFrom/configMapRef/name}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/initContainers/envFrom/configMapRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/volumes/configMap/name}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/volumes/configMap/name}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/volumes/configMap/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/volumes/projected/sources/configMap/name}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/volumes/projected/sources/configMap/name}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/volumes/projected/sources/configMap/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/containers/env/valueFrom/configMapKeyRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/containers/envFrom/configMapRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/initContainers/env/valueFrom/configMapKeyRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/initContainers/envFrom/configMapRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/volumes/configMap/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/volumes/projected/sources/configMap/name}
- version: v1
  kind: Secret
  fieldSpecs:
  - {group: anvilmq.io, kind: WorkerPool, path: spec/env/valueFrom/secretKeyRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/imagePullSecrets/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/tokenSecretName}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/http/headersFrom/secretName}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/http/headersFrom/secretName}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/http/headersFrom/secretName}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/containers/env/valueFrom/secretKeyRef/name}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/containers/env/valueFrom/secretKeyRef/name}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/containers/env/valueFrom/secretKeyRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/containers/envFrom/secretRef/name}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/containers/envFrom/secretRef/name}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/containers/envFrom/secretRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/initContainers/env/valueFrom/secretKeyRef/name}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/initContainers/env/valueFrom/secretKeyRef/name}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/initContainers/env/valueFrom/secretKeyRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/initContainers/envFrom/secretRef/name}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/initContainers/envFrom/secretRef/name}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/initContainers/envFrom/secretRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/imagePullSecrets/name}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/imagePullSecrets/name}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/imagePullSecrets/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/volumes/secret/secretName}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/volumes/secret/secretName}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/volumes/secret/secretName}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/volumes/projected/sources/secret/name}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/volumes/projected/sources/secret/name}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/volumes/projected/sources/secret/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/containers/env/valueFrom/secretKeyRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/containers/envFrom/secretRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/initContainers/env/valueFrom/secretKeyRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/initContainers/envFrom/secretRef/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/imagePullSecrets/name}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/volumes/secret/secretName}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/volumes/projected/sources/secret/name}
- version: v1
  kind: ServiceAccount
  fieldSpecs:
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/serviceAccountName}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/serviceAccountName}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/serviceAccountName}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/serviceAccountName}
- version: v1
  kind: PersistentVolumeClaim
  fieldSpecs:
  - {group: anvilmq.io, kind: WorkerPool, path: spec/handlers/pod/spec/volumes/persistentVolumeClaim/claimName}
  - {group: anvilmq.io, kind: JobScheduler, path: spec/jobTemplate/pod/spec/volumes/persistentVolumeClaim/claimName}
  - {group: anvilmq.io, kind: FlowTemplate, path: spec/steps/job/pod/spec/volumes/persistentVolumeClaim/claimName}
  - {group: anvilmq.io, kind: WorkerPool, path: spec/podTemplate/spec/volumes/persistentVolumeClaim/claimName}
images:
- {group: anvilmq.io, kind: WorkerPool, path: spec/image}
