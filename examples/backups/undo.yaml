# Returns a running cluster to an earlier revision. Review and approve the plan with: kubectl quorate recover orders
apiVersion: quorate.dev/v1alpha1
kind: ConsistentRecovery
metadata:
  name: undo
spec:
  clusterName: orders
  replaceData: true
  backup:
    toRevision: 1041   # or toTime: "2026-03-01T14:05:00Z"
    repository:
      url: s3://backups/quorate
      endpoint: https://s3.example.com
      credentialsSecretRef: {name: backup-credentials}
      encryptionSecretRef: {name: backup-key}
