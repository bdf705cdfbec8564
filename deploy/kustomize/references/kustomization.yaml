# List this directory under `components`, so that a namePrefix or nameSuffix also applies to each templateRef.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configurations:
- name-references.yaml
