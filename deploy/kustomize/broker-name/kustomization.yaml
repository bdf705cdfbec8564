# List this directory under `transformers`, which run after the namePrefix and nameSuffix have been applied.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- transformer.yaml
