# The rollout stops at the first region that fails, and skips the rest.
apiVersion: anvilmq.io/v1alpha1
kind: FlowTemplate
metadata: {name: fail-fast}
spec:
  steps:
  - name: deploy
    forEach: [eu, us, asia]
    parallelism: 1
    maxFailures: 0
    job:
      maxAttempts: 1
      pod:
        spec:
          containers:
          - name: main
            image: busybox:1.37
            env: [{name: REGION, value: $(item)}]
            command: [sh, -ec, 'echo "deploying to $REGION"; test "$REGION" != us']
