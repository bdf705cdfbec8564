# Images for running kind without a registry. BASE is Debian with containerd and etcd.
# The "programs" build context contains the binaries from conda-forge.
# GOGC makes Kubernetes use more memory and less CPU time, which is what limits the tests.
ARG BASE

FROM ${BASE} AS node
ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin GOGC=300
COPY --from=programs kubelet kubeadm kubectl /usr/local/bin/
COPY entrypoint.sh /usr/local/bin/
COPY containerd.toml /etc/containerd/config.toml
COPY bridge.conflist /kind/
RUN mkdir -p /etc/cni/net.d && kubeadm version --output=short > /kind/version
ENTRYPOINT ["tini", "-g", "--", "bash", "/usr/local/bin/entrypoint.sh"]

FROM ${BASE} AS control-plane
ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin GOGC=300
COPY --from=programs kube-apiserver kube-controller-manager kube-scheduler kube-proxy coredns /usr/local/bin/
# kubeadm sets an explicit command for every component except CoreDNS.
ENTRYPOINT ["coredns"]

FROM ${BASE} AS pause
USER 65535:65535
ENTRYPOINT ["/usr/bin/sleep", "infinity"]
