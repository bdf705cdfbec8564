"""Tests with the real Argo CD controller and repo server on kind. Run them with `make e2e-argocd`."""
