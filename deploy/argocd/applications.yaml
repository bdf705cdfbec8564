# The operator has its own Application because it must outlive the resources that it manages.
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata:
  name: anvilmq-operator
  namespace: argocd
spec:
  project: default
  source:
    repoURL: https://git.example.com/platform/anvilmq.git
    path: charts/anvilmq
    targetRevision: main
    helm:
      releaseName: anvilmq
      valuesObject:
        # Push this image with: IMAGES=anvilmq images/push.sh registry.example.com 0.2.0
        image: {repository: registry.example.com/anvilmq, tag: "0.2.0"}
        brokerImage: {repository: registry.example.com/anvilmq, tag: "0.2.0"}
  destination: {server: "https://kubernetes.default.svc", namespace: anvilmq-system}
  syncPolicy:
    automated: {prune: true, selfHeal: true}
    syncOptions: [CreateNamespace=true, ServerSideApply=true]
---
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata:
  name: shop-jobs
  namespace: argocd
  annotations:
    argocd.argoproj.io/compare-options: ServerSideDiff=true
spec:
  project: default
  source:
    repoURL: https://git.example.com/shop/jobs.git
    path: deploy
    targetRevision: main
  destination: {server: "https://kubernetes.default.svc", namespace: shop}
  syncPolicy:
    automated: {prune: true, selfHeal: true}
    syncOptions: [CreateNamespace=true, ServerSideApply=true, SkipDryRunOnMissingResource=true]
