# Generated from operator/api. Do not edit; run `cargo xtask generate`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: consistentscheduledbackups.quorate.dev
spec:
  group: quorate.dev
  names:
    categories:
    - quorate
    kind: ConsistentScheduledBackup
    plural: consistentscheduledbackups
    shortNames:
    - qcsb
    singular: consistentscheduledbackup
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.clusterName
      name: Cluster
      type: string
    - jsonPath: .spec.schedule
      name: Schedule
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Status
      type: string
    - jsonPath: .status.lastVerifiedBackup.time
      name: Verified
      type: date
    - jsonPath: .status.window.toTime
      name: Restorable-To
      type: string
    - jsonPath: .status.conditions[?(@.type=="Archiving")].reason
      name: Archiving
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Periodic verified backups and a continuous archive of the log. Deleting the resource does not delete the stored data.
        properties:
          spec:
            description: What to back up, when, and where to store it.
            properties:
              archive:
                description: Settings of the log archive.
                nullable: true
                properties:
                  keepFor:
                    description: Length of the point-in-time window, such as 3d. Defaults to retention.keepFor, or to 7d if that is not set.
                    maxLength: 32
                    nullable: true
                    type: string
                    x-kubernetes-validations:
                    - message: must be a duration such as 30s, 10m or 1h30m; the units are ms, s, m, h and d
                      rule: self.matches('^[+]?(0|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+)$')
                  maxLag:
                    description: |-
                      Longest time until a write is in the archive, from 1s to 1m. A longer time makes fewer storage requests.
                      Defaults to 10s.
                    maxLength: 32
                    nullable: true
                    type: string
                    x-kubernetes-validations:
                    - message: must be a duration such as 30s, 10m or 1h30m; the units are ms, s, m, h and d
                      rule: self.matches('^[+]?(0|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+)$')
                  resources:
                    description: Resources of the archiver's pod, instead of spec.resources.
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
                type: object
              clusterName:
                description: Name of the ConsistentCluster in this namespace.
                maxLength: 40
                minLength: 1
                type: string
              deadline:
                description: Time after which an unfinished backup fails. Defaults to 1h.
                maxLength: 32
                nullable: true
                type: string
                x-kubernetes-validations:
                - message: must be a duration such as 30s, 10m or 1h30m; the units are ms, s, m, h and d
                  rule: self.matches('^[+]?(0|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+)$')
              podMetadata:
                description: |-
                  Labels and annotations of the backup, archiver and scan pods, in addition to those in the cluster's
                  spec.podTemplate.
                properties:
                  annotations:
                    additionalProperties:
                      maxLength: 16384
                      type: string
                    description: Annotations to add. Keys under quorate.dev are not allowed.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: has a key that the operator or Kubernetes sets (app.kubernetes.io/name, app.kubernetes.io/instance, app.kubernetes.io/managed-by, apps.kubernetes.io/pod-index, controller-revision-hash, statefulset.kubernetes.io/pod-name, or one that begins with quorate.dev/); choose another key, such as example.com/team
                      rule: self.all(key, !key.startsWith('quorate.dev/') && !(key in ["app.kubernetes.io/name", "app.kubernetes.io/instance", "app.kubernetes.io/managed-by", "apps.kubernetes.io/pod-index", "controller-revision-hash", "statefulset.kubernetes.io/pod-name"]))
                    - message: has an invalid key; use a key such as cost-center or example.com/team
                      rule: self.all(key, key.matches('^([a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                  labels:
                    additionalProperties:
                      maxLength: 63
                      type: string
                    description: Labels to add. Keys that the operator uses are not allowed.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: has a key that the operator or Kubernetes sets (app.kubernetes.io/name, app.kubernetes.io/instance, app.kubernetes.io/managed-by, apps.kubernetes.io/pod-index, controller-revision-hash, statefulset.kubernetes.io/pod-name, or one that begins with quorate.dev/); choose another key, such as example.com/team
                      rule: self.all(key, !key.startsWith('quorate.dev/') && !(key in ["app.kubernetes.io/name", "app.kubernetes.io/instance", "app.kubernetes.io/managed-by", "apps.kubernetes.io/pod-index", "controller-revision-hash", "statefulset.kubernetes.io/pod-name"]))
                    - message: has an invalid key; use a key such as cost-center or example.com/team
                      rule: self.all(key, key.matches('^([a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                    - message: has an invalid value; use letters, digits, '-', '_' and '.', with a letter or digit at each end, such as team-a
                      rule: self.all(key, self[key].matches('^([A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?)?$'))
                type: object
              pointInTime:
                description: Archives the log for point-in-time restore. Defaults to true, unless togetherWith is set.
                nullable: true
                type: boolean
              repository:
                description: A bucket or volume that holds backups. Each cluster uses the folder NAMESPACE/NAME in it.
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
                  Resources of the backup, archiver and scan pods. By default, a backup pod gets the same resources as a member,
                  because verification loads all data. Without scratchVolume, it also gets ephemeral storage in proportion to the
                  cluster's storage quota.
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
              retention:
                description: |-
                  Which backups are kept in the repository after a successful backup. By default, all backups are kept. The last
                  verified backup is always kept.
                nullable: true
                properties:
                  keep:
                    description: Keeps this many of the newest backups.
                    format: int32
                    maximum: 100000.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  keepFor:
                    description: Also keeps all backups younger than this, such as 30d.
                    maxLength: 32
                    nullable: true
                    type: string
                    x-kubernetes-validations:
                    - message: must be a duration such as 30s, 10m or 1h30m; the units are ms, s, m, h and d
                      rule: self.matches('^[+]?(0|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+)$')
                  keepHistoriesFor:
                    description: |-
                      How long to keep the backups and the log archive from before a restore. Each restore begins a new backup
                      history, and the earlier histories are removed after this period. The period starts with the first verified
                      backup of the current history that is taken with this field set. By default, earlier histories are kept.
                    maxLength: 32
                    nullable: true
                    type: string
                    x-kubernetes-validations:
                    - message: must be a duration such as 30s, 10m or 1h30m; the units are ms, s, m, h and d
                      rule: self.matches('^[+]?(0|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+)$')
                type: object
              schedule:
                description: |-
                  Five-field cron expression, or @hourly, @daily, @weekly, @monthly or @yearly. The first backup starts
                  immediately.
                maxLength: 256
                type: string
              scratchVolume:
                description: |-
                  Gives each backup pod a temporary volume for its copies of the data, instead of space on the node's disk. A
                  backup needs three times the size of the data. The volume and the pod are deleted when the backup ends.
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
              suspend:
                default: false
                description: If true, no further backups are started. A running backup finishes, and log archiving continues.
                type: boolean
              timeZone:
                description: IANA time zone of the schedule, such as Europe/Paris. Defaults to UTC.
                maxLength: 64
                minLength: 1
                nullable: true
                type: string
              togetherWith:
                description: |-
                  Other clusters in this namespace to back up together with this cluster. The backups are consistent with each
                  other, so a transaction among these clusters is restored either completely or not at all.
                items:
                  maxLength: 40
                  minLength: 1
                  type: string
                maxItems: 7
                type: array
            required:
            - clusterName
            - repository
            - schedule
            type: object
            x-kubernetes-validations:
            - message: spec.schedule must have five fields (minute, hour, day of month, month, day of week), such as "30 3 * * *"
              rule: self.schedule.matches(r'^\s*(@[a-z]+|\S+(\s+\S+){4})\s*$')
          status:
            description: The state of the schedule and of its repository.
            nullable: true
            properties:
              conditions:
                description: |-
                  Ready is true if the latest backup is verified and still in the repository. Archiving is true if the log is
                  being archived.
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
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              lastCheck:
                description: |-
                  The latest check of the repository. It refers to lostBackup if that field is set, and to lastVerifiedBackup
                  otherwise.
                nullable: true
                properties:
                  message:
                    description: Explains any reason other than Intact.
                    nullable: true
                    type: string
                  reason:
                    description: |-
                      Intact, BackupMissing, BackupDamaged, BackupUnreadable, Expired, or the reason why the repository could not be
                      checked.
                    type: string
                  time:
                    description: When the check began.
                    type: string
                required:
                - reason
                - time
                type: object
              lastScheduleTime:
                description: When the latest backup was started.
                nullable: true
                type: string
              lastVerifiedBackup:
                description: |-
                  The newest verified backup that has not been lost. A backup is verified by restoring it into a temporary member
                  and checking the hash of the data.
                nullable: true
                properties:
                  backupName:
                    description: Name of the backup in the repository.
                    type: string
                  clusters:
                    description: What was stored of each cluster.
                    items:
                      properties:
                        history:
                          description: The backup history to which the backup belongs. Every restore of the cluster begins a new history.
                          type: string
                        keys:
                          description: Number of keys.
                          format: int64
                          type: integer
                        name:
                          description: Name of the ConsistentCluster.
                          type: string
                        revision:
                          description: Revision of the backup.
                          format: int64
                          type: integer
                        sizeBytes:
                          description: Size of the backup.
                          format: int64
                          type: integer
                      required:
                      - history
                      - keys
                      - name
                      - revision
                      - sizeBytes
                      type: object
                    type: array
                  sourceHash:
                    description: |-
                      A hash of the repository and of each cluster's backup history. If the repository or a history changes, a new
                      backup starts immediately.
                    type: string
                  time:
                    description: When the backup was started. It contains every write that was acknowledged before then.
                    type: string
                required:
                - backupName
                - clusters
                - sourceHash
                - time
                type: object
              lostBackup:
                description: |-
                  The schedule's newest backup, if that backup is damaged or no longer in the repository. The field is cleared
                  when another backup is verified.
                nullable: true
                properties:
                  backupName:
                    description: Name of the backup in the repository.
                    type: string
                  clusters:
                    description: What was stored of each cluster.
                    items:
                      properties:
                        history:
                          description: The backup history to which the backup belongs. Every restore of the cluster begins a new history.
                          type: string
                        keys:
                          description: Number of keys.
                          format: int64
                          type: integer
                        name:
                          description: Name of the ConsistentCluster.
                          type: string
                        revision:
                          description: Revision of the backup.
                          format: int64
                          type: integer
                        sizeBytes:
                          description: Size of the backup.
                          format: int64
                          type: integer
                      required:
                      - history
                      - keys
                      - name
                      - revision
                      - sizeBytes
                      type: object
                    type: array
                  sourceHash:
                    description: |-
                      A hash of the repository and of each cluster's backup history. If the repository or a history changes, a new
                      backup starts immediately.
                    type: string
                  time:
                    description: When the backup was started. It contains every write that was acknowledged before then.
                    type: string
                required:
                - backupName
                - clusters
                - sourceHash
                - time
                type: object
              nextScheduleTime:
                description: When the next backup or retry starts.
                nullable: true
                type: string
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                type: integer
              overdueTime:
                description: |-
                  The time at which the next verified backup becomes overdue. This is the first scheduled time after the last
                  verified backup, plus spec.deadline.
                nullable: true
                type: string
              window:
                description: The newest range in which any revision or time can be restored, as of the last scan of the repository.
                nullable: true
                properties:
                  fromRevision:
                    description: Earliest restorable revision.
                    format: int64
                    type: integer
                  fromTime:
                    description: Earliest restorable time.
                    type: string
                  toRevision:
                    description: Latest restorable revision.
                    format: int64
                    type: integer
                  toTime:
                    description: Latest restorable time.
                    type: string
                required:
                - fromRevision
                - fromTime
                - toRevision
                - toTime
                type: object
            required:
            - observedGeneration
            type: object
        required:
        - spec
        title: ConsistentScheduledBackup
        type: object
    served: true
    storage: true
    subresources:
      status: {}
