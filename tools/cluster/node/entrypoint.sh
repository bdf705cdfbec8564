# Starts containerd and the kubelet, as systemd does in kind's stock node image.
set -eu

mount --make-rshared /
containerd > /var/log/containerd.log 2>&1 &
# kind waits for this line before it runs kubeadm.
echo "detected cgroup v1"
until [ -S /run/containerd/containerd.sock ]; do sleep 0.2; done
ctr --namespace=k8s.io images import /kind/images.tar

until [ -s /var/lib/kubelet/config.yaml ] && [ -s /var/lib/kubelet/kubeadm-flags.env ]; do sleep 0.2; done
while true; do
    source /var/lib/kubelet/kubeadm-flags.env
    kubelet --config=/var/lib/kubelet/config.yaml --kubeconfig=/etc/kubernetes/kubelet.conf \
        $KUBELET_KUBEADM_ARGS >> /var/log/kubelet.log 2>&1 || sleep 1
done
