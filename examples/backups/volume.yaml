# Backups and the log archive on a volume. They are lost with the namespace, unless the PersistentVolume is retained.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: backups
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 10Gi}}
---
apiVersion: quorate.dev/v1alpha1
kind: ConsistentScheduledBackup
metadata:
  name: orders-volume
spec:
  clusterName: orders
  schedule: "30 3 * * *"
  timeZone: Europe/Paris
  retention: {keep: 7}
  repository:
    claimName: backups
