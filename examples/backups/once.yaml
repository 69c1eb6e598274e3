# One backup. Wait for it with: kubectl wait --for=condition=Ready qcb/before-upgrade --timeout=1h
apiVersion: quorate.dev/v1alpha1
kind: ConsistentBackup
metadata:
  name: before-upgrade
spec:
  clusterName: orders
  repository:
    url: s3://backups/quorate
    endpoint: https://s3.example.com
    credentialsSecretRef: {name: backup-credentials}
    encryptionSecretRef: {name: backup-key}
