# Every night all keys of the cluster `orders` go into a file on a volume of its own, and the newest 14 files stay.
#
#   kubectl create job --from=cronjob/orders-backup backup-now    makes one at once
#   kubectl logs job/backup-now                                   says what is in it
#
# `kubectl delete cronjob orders-backup` ends it and leaves the files. Clusters do not share a directory: each would remove the others' files.
# examples/restore.yaml brings them back. A copy outside this Kubernetes is yours to make: whoever loses it loses the volume too.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: orders-backups
  annotations:
    argocd.argoproj.io/ignore-healthcheck: "true"   # the claim may be unbound until the first backup
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 10Gi}}   # 15 times the largest file
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: orders-backup}
spec:
  schedule: "30 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 3600
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          # On OpenShift, remove runAsUser and fsGroup.
          securityContext: {runAsNonRoot: true, runAsUser: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
          containers:
          - name: backup
            image: registry.example.com/quorate:1.0   # that of the operator
            command: [quorate-backup, save, /backups, --keep=14]
            env:
            - {name: ETCDCTL_ENDPOINTS, value: "https://orders:2379"}
            - {name: ETCDCTL_CACERT, value: /tls/ca.crt}
            - {name: ETCDCTL_CERT, value: /tls/tls.crt}
            - {name: ETCDCTL_KEY, value: /tls/tls.key}
            securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}, readOnlyRootFilesystem: true}
            volumeMounts:
            - {name: backups, mountPath: /backups}
            - {name: tls, mountPath: /tls, readOnly: true}
          volumes:
          - name: backups
            persistentVolumeClaim: {claimName: orders-backups}
          - name: tls
            secret: {secretName: orders-client-tls, defaultMode: 0440}
