# Writes the newest backup of `orders` (examples/backup.yaml) into the cluster `orders-2`, which is new and Ready. Name a file instead of
# the directory to take an older one.
#
#   kubectl apply -f examples/restore.yaml && kubectl logs -f --pod-running-timeout=5m job/orders-restore
#
# Keep clients away until it has ended. After an interruption add --overwrite to the command, and `kubectl replace --force -f` this file.
apiVersion: batch/v1
kind: Job
metadata: {name: orders-restore}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      # On OpenShift, remove runAsUser and fsGroup.
      securityContext: {runAsNonRoot: true, runAsUser: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
      - name: restore
        image: registry.example.com/quorate:1.0   # that of the operator
        command: [quorate-backup, restore, /backups]
        env:
        - {name: ETCDCTL_ENDPOINTS, value: "https://orders-2:2379"}
        - {name: ETCDCTL_CACERT, value: /tls/ca.crt}
        - {name: ETCDCTL_CERT, value: /tls/tls.crt}
        - {name: ETCDCTL_KEY, value: /tls/tls.key}
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}, readOnlyRootFilesystem: true}
        volumeMounts:
        - {name: backups, mountPath: /backups}   # not readOnly: the volume's group is set as it is mounted
        - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
      - name: backups
        persistentVolumeClaim: {claimName: orders-backups}
      - name: tls
        secret: {secretName: orders-2-client-tls, defaultMode: 0440}
