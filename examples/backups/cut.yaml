# Backs up ../checking.yaml and ../savings.yaml at one consistent cut, so that no transfer is restored in part.
apiVersion: quorate.dev/v1alpha1
kind: ConsistentScheduledBackup
metadata:
  name: bank
spec:
  clusterName: checking
  togetherWith: [savings]
  schedule: "@hourly"
  retention: {keep: 48}
  repository:
    url: s3://backups/quorate
    endpoint: https://s3.example.com
    credentialsSecretRef: {name: backup-credentials}
    encryptionSecretRef: {name: backup-key}
