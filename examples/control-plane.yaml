# A kube-apiserver with its own store and credentials. docs/operate/control-plane.md explains the settings, and creates the Secret
# tenant-pki.
apiVersion: quorate.dev/v1alpha1
kind: ConsistentCluster
metadata:
  name: tenant-store
spec:
  replicas: 3
  storage:
    size: 8Gi
  resources:
    limits:
      memory: 2Gi
  authentication:
    enabled: true
  options:
    autoCompactionRetention: 5m
---
apiVersion: quorate.dev/v1alpha1
kind: ConsistentUser
metadata:
  name: tenant
spec:
  clusterName: tenant-store
  permissions:
    - {prefix: /tenant/, access: ReadWrite}
    # The API server reads this key even if it does not compact.
    - {key: compact_rev_key, access: Read}
  rotation:
    interval: 30d
---
apiVersion: v1
kind: Service
metadata:
  name: tenant-api
spec:
  selector: {app: tenant-api}
  ports: [{port: 6443}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: tenant-api
spec:
  selector:
    matchLabels: {app: tenant-api}
  template:
    metadata:
      labels: {app: tenant-api}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: kube-apiserver
          image: KUBE-APISERVER-IMAGE
          command:
            - kube-apiserver
            - --etcd-servers=$(ENDPOINTS)
            - --etcd-cafile=/store/ca.crt
            - --etcd-certfile=/store/tls.crt
            - --etcd-keyfile=/store/tls.key
            - --etcd-prefix=/tenant
            - --etcd-compaction-interval=0
            - --authorization-mode=RBAC
            - --service-cluster-ip-range=10.96.0.0/16
            - --service-account-issuer=https://tenant-api:6443
            - --service-account-key-file=/pki/sa.pub
            - --service-account-signing-key-file=/pki/sa.key
            - --client-ca-file=/pki/ca.crt
            - --tls-cert-file=/pki/apiserver.crt
            - --tls-private-key-file=/pki/apiserver.key
          env:
            # One address for each member, so that a silent node does not stall the only connection.
            - name: ENDPOINTS
              valueFrom:
                secretKeyRef: {name: tenant-credentials, key: member-endpoints}
          readinessProbe:
            httpGet: {scheme: HTTPS, port: 6443, path: /readyz}
            timeoutSeconds: 10
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}
          volumeMounts:
            - {name: store, mountPath: /store, readOnly: true}
            - {name: pki, mountPath: /pki, readOnly: true}
      volumes:
        - name: store
          secret: {secretName: tenant-credentials, defaultMode: 0440}
        - name: pki
          secret: {secretName: tenant-pki, defaultMode: 0440}
