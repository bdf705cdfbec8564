# The operator has its own Application because it must outlive the resources that it manages.
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata:
  name: anvilmq-operator
  namespace: argocd
  annotations:
    argocd.argoproj.io/sync-wave: "-2"   # An app of apps waits for it only with Argo CD's health check for Applications.
spec:
  project: default
  source:
    repoURL: https://git.example.com/platform/anvilmq.git
    path: charts/anvilmq
    targetRevision: main
    helm:
      releaseName: anvilmq
      valuesObject:
        # The tag defaults to the chart's appVersion. Push the image with that tag before each upgrade.
        image: {repository: registry.example.com/anvilmq}
        brokerImage: {repository: registry.example.com/anvilmq}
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
