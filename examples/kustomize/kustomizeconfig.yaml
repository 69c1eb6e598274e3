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
  - {kind: ConsistentCluster, path: spec/podTemplate/env/valueFrom/secretKeyRef/name}
- kind: ConfigMap
  fieldSpecs:
  - {kind: ConsistentCluster, path: spec/podTemplate/env/valueFrom/configMapKeyRef/name}
- kind: ServiceAccount
  fieldSpecs:
  - {kind: ConsistentCluster, path: spec/podTemplate/serviceAccountName}
- kind: Issuer
  group: cert-manager.io
  fieldSpecs:
  - {kind: ConsistentCluster, path: spec/tls/client/certManager/issuerRef/name}
  - {kind: ConsistentCluster, path: spec/tls/peer/certManager/issuerRef/name}
- kind: PersistentVolumeClaim
  fieldSpecs:
  - {kind: ConsistentCluster, path: spec/bootstrap/restore/claimName}
