# One control plane and two workers, each in a zone of its own.
# @…@ is filled in by xtask: paths on this machine, and what this machine's cgroup version asks for.
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
name: @NAME@
networking:
  ipFamily: @IP_FAMILY@
  kubeProxyMode: nftables
kubeadmConfigPatches:
  # kind writes kubeadm's v1beta4 for Kubernetes 1.36 and v1beta3 for earlier versions. Keep both patches equivalent.
  # Lists are replaced as a whole, so kind's own entries (runtime-config, enable-hostpath-provisioner) are repeated.
  - |
    apiVersion: kubeadm.k8s.io/v1beta4
    kind: ClusterConfiguration
    apiServer:
      extraArgs:
        - {name: runtime-config, value: ""}
        # As on OpenShift.
        - {name: enable-admission-plugins, value: "NodeRestriction,OwnerReferencesPermissionEnforcement"}
        - {name: audit-policy-file, value: /etc/kubernetes/audit/policy.yaml}
        - {name: audit-log-path, value: /var/log/kubernetes/audit.log}
        # One file that is only ever appended to is the easiest to read from outside.
        - {name: audit-log-maxsize, value: "2000"}
        # A lost node's pods are given up after half a minute instead of five.
        - {name: default-not-ready-toleration-seconds, value: "30"}
        - {name: default-unreachable-toleration-seconds, value: "30"}
    controllerManager:
      extraArgs:
        - {name: enable-hostpath-provisioner, value: "true"}
        # Five renewals of a node's lease (see nodeLeaseDurationSeconds) may be late before the node counts as lost.
        - {name: node-monitor-grace-period, value: 20s}
        - {name: node-monitor-period, value: 2s}
  - |
    apiVersion: kubeadm.k8s.io/v1beta3
    kind: ClusterConfiguration
    apiServer:
      extraArgs:
        # These policies stand in for webhooks. From 1.36, they are on by default.
        feature-gates: MutatingAdmissionPolicy=true
        runtime-config: admissionregistration.k8s.io/v1beta1=true
        enable-admission-plugins: NodeRestriction,OwnerReferencesPermissionEnforcement
        audit-policy-file: /etc/kubernetes/audit/policy.yaml
        audit-log-path: /var/log/kubernetes/audit.log
        audit-log-maxsize: "2000"
        default-not-ready-toleration-seconds: "30"
        default-unreachable-toleration-seconds: "30"
    controllerManager:
      extraArgs:
        node-monitor-grace-period: 20s
        node-monitor-period: 2s
  - |
    kind: ClusterConfiguration
    # The cluster's own store is a Quorate member, except at the start of the kubeadm suite.
    etcd:
      local: @STORE@
    apiServer:
      extraVolumes:
        - name: audit-policy
          hostPath: /etc/kubernetes/audit/policy.yaml
          mountPath: /etc/kubernetes/audit/policy.yaml
          readOnly: true
          pathType: File
        - name: audit-log
          hostPath: /var/log/kubernetes
          mountPath: /var/log/kubernetes
          pathType: DirectoryOrCreate
  # Three members need three nodes: the control plane takes pods like any other.
  - |
    kind: InitConfiguration
    nodeRegistration:
      taints: []
  - |
    kind: KubeletConfiguration
    # Renewed at a quarter of this, every 4 s.
    nodeLeaseDurationSeconds: 16
    @KUBELET@
nodes:
  - role: control-plane
    labels:
      topology.kubernetes.io/zone: zone-a
    extraMounts:
      - hostPath: @AUDIT_POLICY@
        containerPath: /etc/kubernetes/audit/policy.yaml
        readOnly: true
      - hostPath: @AUDIT_DIR@
        containerPath: /var/log/kubernetes
      - hostPath: @STORE_DIR@/image
        containerPath: /kind/store
        readOnly: true
      - hostPath: @STORE_DIR@/unit
        containerPath: /etc/systemd/system/containerd.service.d
        readOnly: true
  - role: worker
    labels:
      topology.kubernetes.io/zone: zone-b
  - role: worker
    labels:
      topology.kubernetes.io/zone: zone-c
