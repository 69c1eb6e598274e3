# A cluster that starts empty the first time, and returns from the bucket whenever it is created again.
# docs/operate/backup.md shows how to create the two Secrets.
apiVersion: quorate.dev/v1alpha1
kind: ConsistentCluster
metadata:
  name: orders
spec:
  replicas: 3
  bootstrap:
    restore:
      ifNoBackup: StartEmpty
      repository:
        url: s3://backups/quorate
        endpoint: https://s3.example.com
        credentialsSecretRef: {name: backup-credentials}
        encryptionSecretRef: {name: backup-key}
---
apiVersion: quorate.dev/v1alpha1
kind: ConsistentScheduledBackup
metadata:
  name: orders
spec:
  clusterName: orders
  schedule: "30 3 * * *"
  retention: {keep: 14, keepFor: 7d}
  repository:
    url: s3://backups/quorate
    endpoint: https://s3.example.com
    credentialsSecretRef: {name: backup-credentials}
    encryptionSecretRef: {name: backup-key}
