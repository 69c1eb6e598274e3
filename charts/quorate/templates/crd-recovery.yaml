{{- if .Values.installCRDs }}
# Generated from operator/api. Do not edit; run `cargo xtask generate`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
    quorate.dev/release: {{ .Chart.AppVersion | quote }}
  name: consistentrecoveries.quorate.dev
spec:
  group: quorate.dev
  names:
    categories:
    - quorate
    kind: ConsistentRecovery
    plural: consistentrecoveries
    shortNames:
    - qcr
    singular: consistentrecovery
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.clusterName
      name: Cluster
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.copies[0].claimName
      name: Source
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A one-time request to rebuild a cluster that has lost its quorum, or to return it to an earlier state.
        properties:
          spec:
            description: A one-time request to rebuild a cluster that has lost its quorum, or to return it to an earlier state.
            properties:
              acceptDataLoss:
                description: |-
                  If a volume's log is damaged, uses the entries before the damage and reports the loss in status.possibleLoss. By
                  default, such a volume is unusable.
                type: boolean
              approve:
                description: Set this to status.planHash to accept status.possibleLoss and rebuild the cluster.
                maxLength: 64
                nullable: true
                type: string
              backup:
                description: Backup to recover from. By default, the most complete surviving volume is used.
                nullable: true
                properties:
                  acceptDataLoss:
                    description: |-
                      If the source is a data directory with a damaged log, restores the writes before the damage. By default, such a
                      source is refused.
                    type: boolean
                  backupName:
                    description: Restores this backup from the repository, as status.backupName of a ConsistentBackup names it.
                    maxLength: 253
                    nullable: true
                    pattern: ^[-._a-zA-Z0-9]+$
                    type: string
                  claimName:
                    description: |-
                      PersistentVolumeClaim in this namespace that holds a backup file. It is mounted read-only. Omit it in local
                      mode.
                    maxLength: 253
                    minLength: 1
                    type: string
                  history:
                    description: |-
                      Selects one backup history in the cluster's folder. This field is needed if unrelated clusters have used the
                      folder.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  ifNoBackup:
                    description: What a new cluster does if the repository is readable and has no backup of it. Defaults to Fail.
                    enum:
                    - Fail
                    - StartEmpty
                    - null
                    nullable: true
                    type: string
                  path:
                    description: |-
                      With claimName, the path of the backup within the volume, which defaults to the volume's root. In local mode,
                      the path is relative to the manifest. If the path is a directory of backups, the newest backup is used. With
                      repository, the path is the cluster's folder, which defaults to NAMESPACE/NAME.
                    maxLength: 1024
                    type: string
                  repository:
                    description: |-
                      The repository of a ConsistentBackup or ConsistentScheduledBackup. By default, its latest restorable state is
                      used.
                    nullable: true
                    properties:
                      caSecretRef:
                        description: |-
                          A Secret with PEM certificates that are trusted for the endpoint, in addition to the public CAs. The key within
                          the Secret defaults to ca.crt.
                        nullable: true
                        properties:
                          key:
                            description: Key within the Secret.
                            maxLength: 253
                            nullable: true
                            pattern: ^[-._a-zA-Z0-9]+$
                            type: string
                          name:
                            description: Name of a Secret in this namespace.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - name
                        type: object
                      claimName:
                        description: PersistentVolumeClaim in this namespace, instead of url.
                        maxLength: 253
                        minLength: 1
                        nullable: true
                        type: string
                      credentialsSecretRef:
                        description: Secret whose keys are the provider's environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
                        nullable: true
                        properties:
                          name:
                            description: Name of the Secret.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - name
                        type: object
                      encryptionSecretRef:
                        description: |-
                          A Secret with encryption keys of at least 32 characters, one per line. The first encryption key is used to
                          encrypt, and all of them are used to decrypt. The key within the Secret defaults to encryption.key.
                        nullable: true
                        properties:
                          key:
                            description: Key within the Secret.
                            maxLength: 253
                            nullable: true
                            pattern: ^[-._a-zA-Z0-9]+$
                            type: string
                          name:
                            description: Name of a Secret in this namespace.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - name
                        type: object
                      endpoint:
                        description: URL of the storage service, such as https://minio.storage:9000. Defaults to the cloud provider's.
                        maxLength: 1024
                        nullable: true
                        pattern: ^https?://[^@\s]+$
                        type: string
                      pathStyle:
                        description: |-
                          Whether S3 requests have the bucket in the path rather than in the host name. Defaults to true if endpoint is
                          set.
                        nullable: true
                        type: boolean
                      region:
                        description: S3 region. Defaults to us-east-1.
                        maxLength: 64
                        minLength: 1
                        nullable: true
                        type: string
                      timeout:
                        description: Time limit of one storage request, including retries. Defaults to 60s.
                        maxLength: 32
                        nullable: true
                        type: string
                        x-kubernetes-validations:
                        - message: must be a duration such as 30s, 10m or 1h30m; the units are ms, s, m, h and d
                          rule: self.matches('^[+]?(0|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+)$')
                      url:
                        description: Object storage, as s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. The bucket must exist.
                        maxLength: 1024
                        nullable: true
                        pattern: ^(s3|gs|az)://[^/@?#\s]+(/[^?#]*)?$
                        type: string
                      workloadIdentity:
                        description: Obtains credentials from the cloud provider.
                        nullable: true
                        properties:
                          serviceAccountName:
                            description: ServiceAccount in this namespace that is bound to a cloud identity.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - serviceAccountName
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: set exactly one of url and claimName
                      rule: has(self.url) != has(self.claimName)
                    - message: object storage needs credentialsSecretRef or workloadIdentity
                      rule: '!has(self.url) || has(self.credentialsSecretRef) || has(self.workloadIdentity)'
                  resources:
                    description: |-
                      Resources of the pods that read this backup. Defaults to those of a member, with ephemeral storage for the
                      download.
                    nullable: true
                    properties:
                      limits:
                        default: {}
                        description: The most that the container may use.
                        properties:
                          cpu:
                            description: CPU cores, such as 500m, 2 or 0.5.
                            maxItems: 0
                            maxLength: 20
                            maxProperties: 0
                            minimum: 0.0
                            pattern: ^[0-9]{1,6}(\.[0-9]{1,3})?m?$
                            x-kubernetes-preserve-unknown-fields: true
                          ephemeral-storage:
                            description: Node-local storage for logs and temporary files, such as 1Gi.
                            maxLength: 20
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: must be a size such as 512Mi or 10Gi
                              rule: isQuantity(string(self)) && !string(self).endsWith('m')
                          memory:
                            description: Memory in bytes, such as 512Mi.
                            maxLength: 20
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: must be a size such as 512Mi or 10Gi
                              rule: isQuantity(string(self)) && !string(self).endsWith('m')
                        type: object
                      requests:
                        default: {}
                        description: The resources that Kubernetes reserves for the container.
                        properties:
                          cpu:
                            description: CPU cores, such as 500m, 2 or 0.5.
                            maxItems: 0
                            maxLength: 20
                            maxProperties: 0
                            minimum: 0.0
                            pattern: ^[0-9]{1,6}(\.[0-9]{1,3})?m?$
                            x-kubernetes-preserve-unknown-fields: true
                          ephemeral-storage:
                            description: Node-local storage for logs and temporary files, such as 1Gi.
                            maxLength: 20
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: must be a size such as 512Mi or 10Gi
                              rule: isQuantity(string(self)) && !string(self).endsWith('m')
                          memory:
                            description: Memory in bytes, such as 512Mi.
                            maxLength: 20
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: must be a size such as 512Mi or 10Gi
                              rule: isQuantity(string(self)) && !string(self).endsWith('m')
                        type: object
                    type: object
                  scratchVolume:
                    description: Downloads the backup to a temporary volume instead of the node's disk. Only with repository.
                    nullable: true
                    properties:
                      size:
                        description: Size of the volume, such as 20Gi. Defaults to four times the storage quota, rounded up to a multiple of 1Gi.
                        maxLength: 20
                        nullable: true
                        pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                        x-kubernetes-int-or-string: true
                        x-kubernetes-validations:
                        - message: must be a size such as 512Mi or 10Gi
                          rule: isQuantity(string(self)) && !string(self).endsWith('m')
                      storageClassName:
                        description: |-
                          StorageClass of the volume. It must provision volumes dynamically, and should have the reclaim policy Delete.
                          Defaults to the default class of the Kubernetes cluster.
                        maxLength: 253
                        minLength: 1
                        nullable: true
                        type: string
                    type: object
                  toRevision:
                    description: Restores the state at this revision from the repository.
                    format: int64
                    maximum: 9007199254740991.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  toTime:
                    description: Restores the state at this time from the repository, such as "2026-03-01T14:05:00Z".
                    maxLength: 64
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: set exactly one of claimName and repository
                  rule: has(self.claimName) != has(self.repository)
              clusterName:
                description: Name of the ConsistentCluster in this namespace.
                maxLength: 40
                minLength: 1
                type: string
              fallbackBackup:
                description: Backup to recover from if spec.backup is not set and no volume survives.
                nullable: true
                properties:
                  acceptDataLoss:
                    description: |-
                      If the source is a data directory with a damaged log, restores the writes before the damage. By default, such a
                      source is refused.
                    type: boolean
                  backupName:
                    description: Restores this backup from the repository, as status.backupName of a ConsistentBackup names it.
                    maxLength: 253
                    nullable: true
                    pattern: ^[-._a-zA-Z0-9]+$
                    type: string
                  claimName:
                    description: |-
                      PersistentVolumeClaim in this namespace that holds a backup file. It is mounted read-only. Omit it in local
                      mode.
                    maxLength: 253
                    minLength: 1
                    type: string
                  history:
                    description: |-
                      Selects one backup history in the cluster's folder. This field is needed if unrelated clusters have used the
                      folder.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  ifNoBackup:
                    description: What a new cluster does if the repository is readable and has no backup of it. Defaults to Fail.
                    enum:
                    - Fail
                    - StartEmpty
                    - null
                    nullable: true
                    type: string
                  path:
                    description: |-
                      With claimName, the path of the backup within the volume, which defaults to the volume's root. In local mode,
                      the path is relative to the manifest. If the path is a directory of backups, the newest backup is used. With
                      repository, the path is the cluster's folder, which defaults to NAMESPACE/NAME.
                    maxLength: 1024
                    type: string
                  repository:
                    description: |-
                      The repository of a ConsistentBackup or ConsistentScheduledBackup. By default, its latest restorable state is
                      used.
                    nullable: true
                    properties:
                      caSecretRef:
                        description: |-
                          A Secret with PEM certificates that are trusted for the endpoint, in addition to the public CAs. The key within
                          the Secret defaults to ca.crt.
                        nullable: true
                        properties:
                          key:
                            description: Key within the Secret.
                            maxLength: 253
                            nullable: true
                            pattern: ^[-._a-zA-Z0-9]+$
                            type: string
                          name:
                            description: Name of a Secret in this namespace.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - name
                        type: object
                      claimName:
                        description: PersistentVolumeClaim in this namespace, instead of url.
                        maxLength: 253
                        minLength: 1
                        nullable: true
                        type: string
                      credentialsSecretRef:
                        description: Secret whose keys are the provider's environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
                        nullable: true
                        properties:
                          name:
                            description: Name of the Secret.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - name
                        type: object
                      encryptionSecretRef:
                        description: |-
                          A Secret with encryption keys of at least 32 characters, one per line. The first encryption key is used to
                          encrypt, and all of them are used to decrypt. The key within the Secret defaults to encryption.key.
                        nullable: true
                        properties:
                          key:
                            description: Key within the Secret.
                            maxLength: 253
                            nullable: true
                            pattern: ^[-._a-zA-Z0-9]+$
                            type: string
                          name:
                            description: Name of a Secret in this namespace.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - name
                        type: object
                      endpoint:
                        description: URL of the storage service, such as https://minio.storage:9000. Defaults to the cloud provider's.
                        maxLength: 1024
                        nullable: true
                        pattern: ^https?://[^@\s]+$
                        type: string
                      pathStyle:
                        description: |-
                          Whether S3 requests have the bucket in the path rather than in the host name. Defaults to true if endpoint is
                          set.
                        nullable: true
                        type: boolean
                      region:
                        description: S3 region. Defaults to us-east-1.
                        maxLength: 64
                        minLength: 1
                        nullable: true
                        type: string
                      timeout:
                        description: Time limit of one storage request, including retries. Defaults to 60s.
                        maxLength: 32
                        nullable: true
                        type: string
                        x-kubernetes-validations:
                        - message: must be a duration such as 30s, 10m or 1h30m; the units are ms, s, m, h and d
                          rule: self.matches('^[+]?(0|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+)$')
                      url:
                        description: Object storage, as s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. The bucket must exist.
                        maxLength: 1024
                        nullable: true
                        pattern: ^(s3|gs|az)://[^/@?#\s]+(/[^?#]*)?$
                        type: string
                      workloadIdentity:
                        description: Obtains credentials from the cloud provider.
                        nullable: true
                        properties:
                          serviceAccountName:
                            description: ServiceAccount in this namespace that is bound to a cloud identity.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - serviceAccountName
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: set exactly one of url and claimName
                      rule: has(self.url) != has(self.claimName)
                    - message: object storage needs credentialsSecretRef or workloadIdentity
                      rule: '!has(self.url) || has(self.credentialsSecretRef) || has(self.workloadIdentity)'
                  resources:
                    description: |-
                      Resources of the pods that read this backup. Defaults to those of a member, with ephemeral storage for the
                      download.
                    nullable: true
                    properties:
                      limits:
                        default: {}
                        description: The most that the container may use.
                        properties:
                          cpu:
                            description: CPU cores, such as 500m, 2 or 0.5.
                            maxItems: 0
                            maxLength: 20
                            maxProperties: 0
                            minimum: 0.0
                            pattern: ^[0-9]{1,6}(\.[0-9]{1,3})?m?$
                            x-kubernetes-preserve-unknown-fields: true
                          ephemeral-storage:
                            description: Node-local storage for logs and temporary files, such as 1Gi.
                            maxLength: 20
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: must be a size such as 512Mi or 10Gi
                              rule: isQuantity(string(self)) && !string(self).endsWith('m')
                          memory:
                            description: Memory in bytes, such as 512Mi.
                            maxLength: 20
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: must be a size such as 512Mi or 10Gi
                              rule: isQuantity(string(self)) && !string(self).endsWith('m')
                        type: object
                      requests:
                        default: {}
                        description: The resources that Kubernetes reserves for the container.
                        properties:
                          cpu:
                            description: CPU cores, such as 500m, 2 or 0.5.
                            maxItems: 0
                            maxLength: 20
                            maxProperties: 0
                            minimum: 0.0
                            pattern: ^[0-9]{1,6}(\.[0-9]{1,3})?m?$
                            x-kubernetes-preserve-unknown-fields: true
                          ephemeral-storage:
                            description: Node-local storage for logs and temporary files, such as 1Gi.
                            maxLength: 20
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: must be a size such as 512Mi or 10Gi
                              rule: isQuantity(string(self)) && !string(self).endsWith('m')
                          memory:
                            description: Memory in bytes, such as 512Mi.
                            maxLength: 20
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: must be a size such as 512Mi or 10Gi
                              rule: isQuantity(string(self)) && !string(self).endsWith('m')
                        type: object
                    type: object
                  scratchVolume:
                    description: Downloads the backup to a temporary volume instead of the node's disk. Only with repository.
                    nullable: true
                    properties:
                      size:
                        description: Size of the volume, such as 20Gi. Defaults to four times the storage quota, rounded up to a multiple of 1Gi.
                        maxLength: 20
                        nullable: true
                        pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                        x-kubernetes-int-or-string: true
                        x-kubernetes-validations:
                        - message: must be a size such as 512Mi or 10Gi
                          rule: isQuantity(string(self)) && !string(self).endsWith('m')
                      storageClassName:
                        description: |-
                          StorageClass of the volume. It must provision volumes dynamically, and should have the reclaim policy Delete.
                          Defaults to the default class of the Kubernetes cluster.
                        maxLength: 253
                        minLength: 1
                        nullable: true
                        type: string
                    type: object
                  toRevision:
                    description: Restores the state at this revision from the repository.
                    format: int64
                    maximum: 9007199254740991.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  toTime:
                    description: Restores the state at this time from the repository, such as "2026-03-01T14:05:00Z".
                    maxLength: 64
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: set exactly one of claimName and repository
                  rule: has(self.claimName) != has(self.repository)
              fromCluster:
                description: |-
                  Allows recovery from a backup of another cluster. Set this to the ID that status.message reports for that
                  cluster. It is not needed if spec.backup names a backup history or the folder of the other cluster.
                maxLength: 16
                minLength: 1
                nullable: true
                pattern: ^[0-9a-f]+$
                type: string
              lostMembers:
                description: |-
                  Members that you confirm are permanently down, for example because their node was destroyed. The operator
                  neither waits for their pods to stop nor reads their volumes.
                items:
                  maxLength: 63
                  minLength: 1
                  type: string
                maxItems: 15
                type: array
              replaceData:
                description: |-
                  Restores spec.backup over the data of a cluster that still has a quorum. The cluster serves clients until the
                  plan is approved.
                type: boolean
            required:
            - clusterName
            type: object
            x-kubernetes-validations:
            - message: spec.clusterName cannot change; create another ConsistentRecovery
              rule: self.clusterName == oldSelf.clusterName
          status:
            description: Progress of a recovery.
            nullable: true
            properties:
              conditions:
                description: Ready is True when the recovery has completed. Stalled is True while it is blocked, and after it has failed.
                items:
                  properties:
                    lastTransitionTime:
                      description: When the value of status last changed.
                      format: date-time
                      type: string
                    message:
                      description: The cause and, where needed, the remedy.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: The generation of the spec that the condition describes.
                      format: int64
                      nullable: true
                      type: integer
                    reason:
                      description: The cause, as one word for programs.
                      maxLength: 1024
                      minLength: 1
                      type: string
                    status:
                      description: Whether the condition holds.
                      enum:
                      - 'True'
                      - 'False'
                      - Unknown
                      type: string
                    type:
                      description: What the condition describes, such as Ready.
                      maxLength: 316
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              copies:
                description: The volumes and the backup that were inspected, the most complete first.
                items:
                  properties:
                    claimName:
                      description: Name of the PersistentVolumeClaim, or URL of the repository.
                      type: string
                    summary:
                      description: The number of keys, the revision and the last log entry, or why the copy is unusable.
                      type: string
                    usable:
                      description: Whether a cluster can be rebuilt from this copy.
                      type: boolean
                  required:
                  - claimName
                  - summary
                  - usable
                  type: object
                type: array
              message:
                description: What the operator is doing or waiting for.
                type: string
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                type: integer
              phase:
                description: Inspecting, Blocked, AwaitingApproval, Restoring, Completed or Failed. Completed and Failed are final.
                enum:
                - Inspecting
                - Blocked
                - AwaitingApproval
                - Restoring
                - Completed
                - Failed
                type: string
              planHash:
                description: A hash that identifies the recovery plan, including its source and its possible loss. See spec.approve.
                nullable: true
                type: string
              possibleLoss:
                description: Which acknowledged writes may be missing after the recovery.
                nullable: true
                type: string
              source:
                description: The volume or backup from which the cluster is rebuilt.
                nullable: true
                properties:
                  acceptDataLoss:
                    description: |-
                      If the source is a data directory with a damaged log, restores the writes before the damage. By default, such a
                      source is refused.
                    type: boolean
                  backupName:
                    description: Restores this backup from the repository, as status.backupName of a ConsistentBackup names it.
                    maxLength: 253
                    nullable: true
                    pattern: ^[-._a-zA-Z0-9]+$
                    type: string
                  claimName:
                    description: |-
                      PersistentVolumeClaim in this namespace that holds a backup file. It is mounted read-only. Omit it in local
                      mode.
                    maxLength: 253
                    minLength: 1
                    type: string
                  history:
                    description: |-
                      Selects one backup history in the cluster's folder. This field is needed if unrelated clusters have used the
                      folder.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  ifNoBackup:
                    description: What a new cluster does if the repository is readable and has no backup of it. Defaults to Fail.
                    enum:
                    - Fail
                    - StartEmpty
                    - null
                    nullable: true
                    type: string
                  path:
                    description: |-
                      With claimName, the path of the backup within the volume, which defaults to the volume's root. In local mode,
                      the path is relative to the manifest. If the path is a directory of backups, the newest backup is used. With
                      repository, the path is the cluster's folder, which defaults to NAMESPACE/NAME.
                    maxLength: 1024
                    type: string
                  repository:
                    description: |-
                      The repository of a ConsistentBackup or ConsistentScheduledBackup. By default, its latest restorable state is
                      used.
                    nullable: true
                    properties:
                      caSecretRef:
                        description: |-
                          A Secret with PEM certificates that are trusted for the endpoint, in addition to the public CAs. The key within
                          the Secret defaults to ca.crt.
                        nullable: true
                        properties:
                          key:
                            description: Key within the Secret.
                            maxLength: 253
                            nullable: true
                            pattern: ^[-._a-zA-Z0-9]+$
                            type: string
                          name:
                            description: Name of a Secret in this namespace.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - name
                        type: object
                      claimName:
                        description: PersistentVolumeClaim in this namespace, instead of url.
                        maxLength: 253
                        minLength: 1
                        nullable: true
                        type: string
                      credentialsSecretRef:
                        description: Secret whose keys are the provider's environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
                        nullable: true
                        properties:
                          name:
                            description: Name of the Secret.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - name
                        type: object
                      encryptionSecretRef:
                        description: |-
                          A Secret with encryption keys of at least 32 characters, one per line. The first encryption key is used to
                          encrypt, and all of them are used to decrypt. The key within the Secret defaults to encryption.key.
                        nullable: true
                        properties:
                          key:
                            description: Key within the Secret.
                            maxLength: 253
                            nullable: true
                            pattern: ^[-._a-zA-Z0-9]+$
                            type: string
                          name:
                            description: Name of a Secret in this namespace.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - name
                        type: object
                      endpoint:
                        description: URL of the storage service, such as https://minio.storage:9000. Defaults to the cloud provider's.
                        maxLength: 1024
                        nullable: true
                        pattern: ^https?://[^@\s]+$
                        type: string
                      pathStyle:
                        description: |-
                          Whether S3 requests have the bucket in the path rather than in the host name. Defaults to true if endpoint is
                          set.
                        nullable: true
                        type: boolean
                      region:
                        description: S3 region. Defaults to us-east-1.
                        maxLength: 64
                        minLength: 1
                        nullable: true
                        type: string
                      timeout:
                        description: Time limit of one storage request, including retries. Defaults to 60s.
                        maxLength: 32
                        nullable: true
                        type: string
                        x-kubernetes-validations:
                        - message: must be a duration such as 30s, 10m or 1h30m; the units are ms, s, m, h and d
                          rule: self.matches('^[+]?(0|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+)$')
                      url:
                        description: Object storage, as s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. The bucket must exist.
                        maxLength: 1024
                        nullable: true
                        pattern: ^(s3|gs|az)://[^/@?#\s]+(/[^?#]*)?$
                        type: string
                      workloadIdentity:
                        description: Obtains credentials from the cloud provider.
                        nullable: true
                        properties:
                          serviceAccountName:
                            description: ServiceAccount in this namespace that is bound to a cloud identity.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - serviceAccountName
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: set exactly one of url and claimName
                      rule: has(self.url) != has(self.claimName)
                    - message: object storage needs credentialsSecretRef or workloadIdentity
                      rule: '!has(self.url) || has(self.credentialsSecretRef) || has(self.workloadIdentity)'
                  resources:
                    description: |-
                      Resources of the pods that read this backup. Defaults to those of a member, with ephemeral storage for the
                      download.
                    nullable: true
                    properties:
                      limits:
                        default: {}
                        description: The most that the container may use.
                        properties:
                          cpu:
                            description: CPU cores, such as 500m, 2 or 0.5.
                            maxItems: 0
                            maxLength: 20
                            maxProperties: 0
                            minimum: 0.0
                            pattern: ^[0-9]{1,6}(\.[0-9]{1,3})?m?$
                            x-kubernetes-preserve-unknown-fields: true
                          ephemeral-storage:
                            description: Node-local storage for logs and temporary files, such as 1Gi.
                            maxLength: 20
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: must be a size such as 512Mi or 10Gi
                              rule: isQuantity(string(self)) && !string(self).endsWith('m')
                          memory:
                            description: Memory in bytes, such as 512Mi.
                            maxLength: 20
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: must be a size such as 512Mi or 10Gi
                              rule: isQuantity(string(self)) && !string(self).endsWith('m')
                        type: object
                      requests:
                        default: {}
                        description: The resources that Kubernetes reserves for the container.
                        properties:
                          cpu:
                            description: CPU cores, such as 500m, 2 or 0.5.
                            maxItems: 0
                            maxLength: 20
                            maxProperties: 0
                            minimum: 0.0
                            pattern: ^[0-9]{1,6}(\.[0-9]{1,3})?m?$
                            x-kubernetes-preserve-unknown-fields: true
                          ephemeral-storage:
                            description: Node-local storage for logs and temporary files, such as 1Gi.
                            maxLength: 20
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: must be a size such as 512Mi or 10Gi
                              rule: isQuantity(string(self)) && !string(self).endsWith('m')
                          memory:
                            description: Memory in bytes, such as 512Mi.
                            maxLength: 20
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: must be a size such as 512Mi or 10Gi
                              rule: isQuantity(string(self)) && !string(self).endsWith('m')
                        type: object
                    type: object
                  scratchVolume:
                    description: Downloads the backup to a temporary volume instead of the node's disk. Only with repository.
                    nullable: true
                    properties:
                      size:
                        description: Size of the volume, such as 20Gi. Defaults to four times the storage quota, rounded up to a multiple of 1Gi.
                        maxLength: 20
                        nullable: true
                        pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                        x-kubernetes-int-or-string: true
                        x-kubernetes-validations:
                        - message: must be a size such as 512Mi or 10Gi
                          rule: isQuantity(string(self)) && !string(self).endsWith('m')
                      storageClassName:
                        description: |-
                          StorageClass of the volume. It must provision volumes dynamically, and should have the reclaim policy Delete.
                          Defaults to the default class of the Kubernetes cluster.
                        maxLength: 253
                        minLength: 1
                        nullable: true
                        type: string
                    type: object
                  toRevision:
                    description: Restores the state at this revision from the repository.
                    format: int64
                    maximum: 9007199254740991.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  toTime:
                    description: Restores the state at this time from the repository, such as "2026-03-01T14:05:00Z".
                    maxLength: 64
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: set exactly one of claimName and repository
                  rule: has(self.claimName) != has(self.repository)
            required:
            - message
            - observedGeneration
            - phase
            type: object
        required:
        - spec
        title: ConsistentRecovery
        type: object
    served: true
    storage: true
    subresources:
      status: {}
{{- end }}
