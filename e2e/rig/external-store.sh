#!/bin/bash
# Runs on an empty node. Starts a member outside Kubernetes, and then a control plane that uses it as an external etcd.
pki=/etc/kubernetes/pki
version=$(kubeadm version -o short)
for name in etcd-ca etcd-server apiserver-etcd-client; do
    kubeadm init phase certs "$name" --kubernetes-version "$version"
done

mkdir -p /root/image
ctr -n k8s.io images mount @IMAGE@ /root/image
systemd-run --unit quorate --service-type notify /root/image/usr/local/bin/quorate-node \
    --data-dir /var/lib/quorate --listen-client-urls https://127.0.0.1:2379 \
    --cert-file $pki/etcd/server.crt --key-file $pki/etcd/server.key --trusted-ca-file $pki/etcd/ca.crt

cat >/root/kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $version
etcd:
  external:
    endpoints: [https://127.0.0.1:2379]
    caFile: $pki/etcd/ca.crt
    certFile: $pki/apiserver-etcd-client.crt
    keyFile: $pki/apiserver-etcd-client.key
---
$(cat /root/kubelet.yaml)
END
# The checks of the external store stay on. The others concern the node, which is a container.
kubeadm init --config /root/kubeadm.yaml --skip-phases addon \
    --ignore-preflight-errors SystemVerification,Swap,NumCPU,Mem,ImagePull,FileContent--proc-sys-net-bridge-bridge-nf-call-iptables
kubectl --kubeconfig /etc/kubernetes/admin.conf create configmap external
/root/image/usr/local/bin/quoratectl --endpoints https://127.0.0.1:2379 --cacert $pki/etcd/ca.crt \
    --cert $pki/apiserver-etcd-client.crt --key $pki/apiserver-etcd-client.key \
    get /registry/configmaps/default/external | grep -a external
