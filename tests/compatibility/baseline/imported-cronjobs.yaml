apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata:
  name: clean.up
  namespace: shop
spec:
  schedule: '@hourly'
  timeZone: Etc/UTC
  suspend: true
  concurrencyPolicy: Allow
  history:
    completed: 3
    failed: 1
  jobTemplate:
    maxAttempts: 1
    ttlSecondsAfterFinished: 120
    activeDeadlineSeconds: 900
    maxDisruptions: 0
    podHistory:
      succeeded: 3
      failed: 1
      ttlSeconds: 120
    pod:
      spec:
        containers:
        - image: registry.example.com/shop/clean:2.0
          name: main
        restartPolicy: Never
---
apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata:
  name: export
  namespace: shop
  labels:
    team: data
  annotations:
    example.com/owner: Équipe données
spec:
  schedule: "30 2 * * *"
  timeZone: Europe/Berlin
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 600
  history:
    completed: 5
    failed: 2
  jobTemplate:
    maxAttempts: 3
    backoff:
      type: Exponential
      delaySeconds: 10
      maxDelaySeconds: 600
      jitterPercent: 0
    maxDisruptions: 999
    lostPodTimeoutSeconds: 0
    podHistory:
      succeeded: 5
      failed: 2
    permanentExitCodes:
    - 2
    - 42
    pod:
      metadata:
        labels:
          app: export
      spec:
        containers:
        - args:
          - |
            set -e
            echo '$(GREETING), $$(GREETING) and' `cat /work/input`
          command:
          - sh
          - "-c"
          env:
          - name: WHO
            value: world
          - name: GREETING
            value: hello $(WHO)
          - name: ENABLED
            value: 'yes'
          image: registry.example.com/shop/export:1.4
          name: main
          resources: {}
          volumeMounts:
          - mountPath: /work
            name: work
        initContainers:
        - command:
          - sh
          - "-c"
          - trap exit TERM; touch /work/proxy; sleep 3600 & wait
          image: registry.example.com/shop/export:1.4
          name: proxy
          restartPolicy: Always
          volumeMounts:
          - mountPath: /work
            name: work
        - command:
          - sh
          - "-c"
          - until [ -e /work/proxy ]; do sleep 1; done; echo prepared > /work/input
          image: registry.example.com/shop/export:1.4
          name: prepare
          volumeMounts:
          - mountPath: /work
            name: work
        restartPolicy: Never
        terminationGracePeriodSeconds: 30
        volumes:
        - emptyDir: {}
          name: work
