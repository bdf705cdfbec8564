# List this directory under `components`, so that a namePrefix or nameSuffix also applies to each templateRef.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configurations:
- name-references.yaml
# A started run still uses a generated ConfigMap or Secret after a change has given it a new name, so keep the old one.
patches:
- target:
    kind: ConfigMap|Secret
    annotationSelector: internal.config.kubernetes.io/needsHashSuffix=enabled,!argocd.argoproj.io/sync-options
  patch: |
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: any
      annotations:
        argocd.argoproj.io/sync-options: Prune=false
- target:
    kind: ConfigMap|Secret
    annotationSelector: internal.config.kubernetes.io/needsHashSuffix=enabled
  patch: |
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: any
      annotations:
        argocd.argoproj.io/compare-options: IgnoreExtraneous
        kustomize.toolkit.fluxcd.io/prune: disabled
