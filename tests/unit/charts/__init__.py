"""Static checks of the CRDs and the Helm chart."""
