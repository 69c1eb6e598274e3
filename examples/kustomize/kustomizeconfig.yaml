# What kustomize must know of a ConsistentCluster, or namePrefix, nameSuffix, generators and images pass it by:
#
#   configurations: [kustomizeconfig.yaml]
images:
- {kind: ConsistentCluster, path: spec/image}
nameReference:
- kind: Secret
  fieldSpecs:
  - {kind: ConsistentCluster, path: spec/imagePullSecrets/name}
  - {kind: ConsistentCluster, path: spec/tls/client/secretRef/name}
  - {kind: ConsistentCluster, path: spec/tls/peer/secretRef/name}
  - {kind: ConsistentCluster, path: spec/tls/client/revocationListSecretRef/name}
  - {kind: ConsistentCluster, path: spec/tls/peer/revocationListSecretRef/name}
  - {kind: ConsistentCluster, path: spec/tls/client/additionalCASecretRef/name}
  - {kind: ConsistentCluster, path: spec/tls/peer/additionalCASecretRef/name}
  - {kind: ConsistentCluster, path: spec/podTemplate/env/valueFrom/secretKeyRef/name}
  - {kind: ConsistentCluster, path: spec/bootstrap/restore/repository/caSecretRef/name}
  - {kind: ConsistentCluster, path: spec/bootstrap/restore/repository/credentialsSecretRef/name}
  - {kind: ConsistentCluster, path: spec/bootstrap/restore/repository/encryptionSecretRef/name}
  - {kind: ConsistentCluster, path: spec/replica/source/quorate/tlsSecretRef/name}
  - {kind: ConsistentCluster, path: spec/replica/source/quorate/credentialsSecretRef/name}
  - {kind: ConsistentCluster, path: spec/replica/source/etcd/tlsSecretRef/name}
  - {kind: ConsistentCluster, path: spec/replica/source/etcd/credentialsSecretRef/name}
  - {kind: ConsistentCluster, path: spec/replica/source/repository/caSecretRef/name}
  - {kind: ConsistentCluster, path: spec/replica/source/repository/credentialsSecretRef/name}
  - {kind: ConsistentCluster, path: spec/replica/source/repository/encryptionSecretRef/name}
  - {kind: ConsistentRecovery, path: spec/backup/repository/caSecretRef/name}
  - {kind: ConsistentRecovery, path: spec/backup/repository/credentialsSecretRef/name}
  - {kind: ConsistentRecovery, path: spec/backup/repository/encryptionSecretRef/name}
  - {kind: ConsistentBackup, path: spec/repository/caSecretRef/name}
  - {kind: ConsistentBackup, path: spec/repository/credentialsSecretRef/name}
  - {kind: ConsistentBackup, path: spec/repository/encryptionSecretRef/name}
  - {kind: ConsistentScheduledBackup, path: spec/repository/caSecretRef/name}
  - {kind: ConsistentScheduledBackup, path: spec/repository/credentialsSecretRef/name}
  - {kind: ConsistentScheduledBackup, path: spec/repository/encryptionSecretRef/name}
- kind: ConfigMap
  fieldSpecs:
  - {kind: ConsistentCluster, path: spec/podTemplate/env/valueFrom/configMapKeyRef/name}
- kind: ServiceAccount
  fieldSpecs:
  - {kind: ConsistentCluster, path: spec/podTemplate/serviceAccountName}
  - {kind: ConsistentCluster, path: spec/bootstrap/restore/repository/workloadIdentity/serviceAccountName}
  - {kind: ConsistentCluster, path: spec/replica/source/repository/workloadIdentity/serviceAccountName}
  - {kind: ConsistentRecovery, path: spec/backup/repository/workloadIdentity/serviceAccountName}
  - {kind: ConsistentBackup, path: spec/repository/workloadIdentity/serviceAccountName}
  - {kind: ConsistentScheduledBackup, path: spec/repository/workloadIdentity/serviceAccountName}
- kind: Issuer
  group: cert-manager.io
  fieldSpecs:
  - {kind: ConsistentCluster, path: spec/tls/client/certManager/issuerRef/name}
  - {kind: ConsistentCluster, path: spec/tls/peer/certManager/issuerRef/name}
- kind: PersistentVolumeClaim
  fieldSpecs:
  - {kind: ConsistentCluster, path: spec/bootstrap/restore/claimName}
  - {kind: ConsistentCluster, path: spec/bootstrap/restore/repository/claimName}
  - {kind: ConsistentCluster, path: spec/replica/source/repository/claimName}
  - {kind: ConsistentRecovery, path: spec/backup/repository/claimName}
  - {kind: ConsistentBackup, path: spec/repository/claimName}
  - {kind: ConsistentScheduledBackup, path: spec/repository/claimName}
- kind: ConsistentCluster
  group: quorate.dev
  fieldSpecs:
  - {kind: ConsistentCluster, path: spec/replica/source/clusterName}
  - {kind: ConsistentBackup, path: spec/clusterName}
  - {kind: ConsistentBackup, path: spec/togetherWith}
  - {kind: ConsistentScheduledBackup, path: spec/clusterName}
  - {kind: ConsistentScheduledBackup, path: spec/togetherWith}
