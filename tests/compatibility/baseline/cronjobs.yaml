# CronJobs in the form that `kubectl get cronjobs -o yaml` prints, for testing the importer.
apiVersion: v1
kind: List
metadata:
  resourceVersion: ""
items:
- apiVersion: batch/v1
  kind: CronJob
  metadata:
    annotations:
      example.com/owner: Équipe données
      kubectl.kubernetes.io/last-applied-configuration: |
        {"apiVersion":"batch/v1","kind":"CronJob"}
      meta.helm.sh/release-name: shop
    creationTimestamp: "2026-01-05T10:00:00Z"
    generation: 3
    labels:
      app.kubernetes.io/instance: shop
      app.kubernetes.io/managed-by: Helm
      team: data
    name: export
    namespace: shop
    resourceVersion: "4711"
    uid: 0b6c2f4e-5a53-4a0e-9d0c-7f1f6f0c2a11
  spec:
    concurrencyPolicy: Forbid
    failedJobsHistoryLimit: 2
    jobTemplate:
      metadata:
        creationTimestamp: null
      spec:
        backoffLimit: 2
        podFailurePolicy:
          rules:
          - action: FailJob
            onExitCodes:
              containerName: null
              operator: In
              values: [2, 42]
          - action: Ignore
            onPodConditions:
            - status: "True"
              type: DisruptionTarget
        template:
          metadata:
            creationTimestamp: null
            labels:
              app: export
          spec:
            containers:
            - args:
              - |
                set -e
                echo '$(GREETING), $$(GREETING) and' `cat /work/input`
              command: [sh, -c]
              env:
              - name: WHO
                value: world
              - name: GREETING
                value: hello $(WHO)
              - name: ENABLED
                value: "yes"
              image: registry.example.com/shop/export:1.4
              name: main
              resources: {}
              volumeMounts:
              - mountPath: /work
                name: work
            initContainers:
            - command: [sh, -c, "trap exit TERM; touch /work/proxy; sleep 3600 & wait"]
              image: registry.example.com/shop/export:1.4
              name: proxy
              restartPolicy: Always
              volumeMounts:
              - mountPath: /work
                name: work
            - command: [sh, -c, "until [ -e /work/proxy ]; do sleep 1; done; echo prepared > /work/input"]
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
    schedule: 30 2 * * *
    startingDeadlineSeconds: 600
    successfulJobsHistoryLimit: 5
    suspend: false
    timeZone: Europe/Berlin
  status:
    lastScheduleTime: "2026-03-01T01:30:00Z"
- apiVersion: batch/v1
  kind: CronJob
  metadata:
    name: clean.up
    namespace: shop
  spec:
    jobTemplate:
      spec:
        activeDeadlineSeconds: 900
        backoffLimit: 0
        template:
          spec:
            containers:
            - image: registry.example.com/shop/clean:2.0
              name: main
            restartPolicy: OnFailure
        ttlSecondsAfterFinished: 120
    schedule: '@hourly'
    suspend: true
    timeZone: Etc/UTC
