# A Broker must be named default.
apiVersion: builtin
kind: PatchTransformer
metadata:
  name: anvilmq-broker-name
target: {group: anvilmq.io, kind: Broker}
patch: |-
  - {op: replace, path: /metadata/name, value: default}
