kind: ClusterConfiguration
imageRepository: localhost
etcd:
  local: {imageTag: 3.5.16-0}
dns: {imageTag: v1.8.4}
---
# The offline node runs without systemd and cannot raise its resource limits.
kind: KubeletConfiguration
cgroupDriver: cgroupfs
cgroupRoot: /
enforceNodeAllocatable: []
maxOpenFiles: 20000
