apiVersion: anvilmq.io/v1alpha1
kind: WorkerPool
metadata:
  name: cronjobs
  namespace: shop
spec:
  queues:
  - cronjob-clean.up
  - cronjob-export
  concurrency: 20
  handlers:
  - name: clean.up
    startTimeoutSeconds: 3600
    ttlSecondsAfterFinished: 120
    pod:
      spec:
        containers:
        - image: registry.example.com/shop/clean:2.0
          name: main
        restartPolicy: Never
  - name: export
    startTimeoutSeconds: 3600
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
---
apiVersion: anvilmq.io/v1alpha1
kind: Queue
metadata:
  name: cronjob-clean.up
  namespace: shop
spec:
  maxActive: 10
  retention:
    maxCompleted: 3
    completedSeconds: 120
    maxFailed: 1
    failedSeconds: 120
---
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
  jobTemplate:
    queue: cronjob-clean.up
    name: clean.up
    maxAttempts: 1
    attemptTimeoutSeconds: 900
---
apiVersion: anvilmq.io/v1alpha1
kind: Queue
metadata:
  name: cronjob-export
  namespace: shop
spec:
  maxActive: 10
  retention:
    maxCompleted: 5
    completedSeconds: 315360000
    maxFailed: 2
    failedSeconds: 315360000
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
  jobTemplate:
    queue: cronjob-export
    name: export
    maxAttempts: 3
    backoff:
      type: Exponential
      delaySeconds: 10
      maxDelaySeconds: 600
      jitterPercent: 0
