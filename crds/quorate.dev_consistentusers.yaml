# Generated from operator/api. Do not edit; run `cargo xtask generate`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: consistentusers.quorate.dev
spec:
  group: quorate.dev
  names:
    categories:
    - quorate
    kind: ConsistentUser
    plural: consistentusers
    shortNames:
    - qcu
    singular: consistentuser
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.clusterName
      name: Cluster
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Status
      type: string
    - jsonPath: .status.conditions[?(@.type=="WithinQuota")].reason
      name: Quota
      type: string
    - jsonPath: .status.secretName
      name: Secret
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A user of a ConsistentCluster. The operator keeps its credentials in a Secret.
        properties:
          spec:
            description: A user of a ConsistentCluster. The operator keeps its credentials in a Secret.
            properties:
              clusterName:
                description: Name of the ConsistentCluster.
                maxLength: 40
                minLength: 1
                type: string
              clusterNamespace:
                description: |-
                  Namespace of the ConsistentCluster. Defaults to this namespace. A cluster in another namespace must list this
                  one in spec.authentication.grants, which limits the user.
                maxLength: 63
                minLength: 1
                nullable: true
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
              method:
                description: |-
                  How the user authenticates. Defaults to Certificate if the operator issues the cluster's client certificates,
                  and to Password otherwise. The JSON API needs Password. A change rotates the credentials.
                enum:
                - Certificate
                - Password
                - null
                nullable: true
                type: string
              permissions:
                description: The keys that the user may access. The user has the union of all listed permissions.
                items:
                  properties:
                    access:
                      description: Read includes watches, and Write includes deletion. Locks and elections need ReadWrite.
                      enum:
                      - Read
                      - Write
                      - ReadWrite
                      type: string
                    key:
                      description: Selects a single key.
                      maxLength: 1024
                      minLength: 1
                      nullable: true
                      type: string
                    prefix:
                      description: Selects the keys that start with this text. It has no wildcards. The empty string selects all keys.
                      maxLength: 1024
                      nullable: true
                      type: string
                  required:
                  - access
                  type: object
                  x-kubernetes-validations:
                  - message: set exactly one of prefix and key
                    rule: has(self.prefix) != has(self.key)
                maxItems: 64
                type: array
              quota:
                description: |-
                  Limits on the cluster resources that the user may consume. An empty quota sets no limits and only reports the
                  usage.
                nullable: true
                properties:
                  bytes:
                    description: Total size of the current keys and values, such as 100Mi. Each key counts an additional 256 bytes.
                    maxLength: 20
                    nullable: true
                    pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: must be a size such as 512Mi or 10Gi
                      rule: isQuantity(string(self)) && !string(self).endsWith('m')
                  historyBytes:
                    description: |-
                      Total size of the replaced and deleted versions that have not been compacted. When this limit is exceeded, puts
                      are refused until the next compaction. In clusters created by release 0.6 or later, it defaults to bytes, but at
                      least 1Mi.
                    maxLength: 20
                    nullable: true
                    pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: must be a size such as 512Mi or 10Gi
                      rule: isQuantity(string(self)) && !string(self).endsWith('m')
                  leases:
                    description: Number of leases, including the leases that client libraries grant for request IDs.
                    format: int64
                    maximum: 2147483647.0
                    minimum: 0.0
                    nullable: true
                    type: integer
                  lockWaiters:
                    description: Number of lock and election calls that wait on each member.
                    format: int64
                    maximum: 2147483647.0
                    minimum: 0.0
                    nullable: true
                    type: integer
                  pendingWrites:
                    description: Number of writes that wait for their replicas under a rollback policy.
                    format: int64
                    maximum: 2147483647.0
                    minimum: 0.0
                    nullable: true
                    type: integer
                  prefixes:
                    description: |-
                      The key prefixes to which bytes, historyBytes and registerBytes apply. These limits count all keys under the
                      prefixes, regardless of which user wrote them. Defaults to the prefixes that the user may write.
                    items:
                      maxLength: 1024
                      type: string
                    maxItems: 64
                    nullable: true
                    type: array
                  registerBytes:
                    description: Size of the registers.
                    maxLength: 20
                    nullable: true
                    pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: must be a size such as 512Mi or 10Gi
                      rule: isQuantity(string(self)) && !string(self).endsWith('m')
                  reportOnly:
                    default: false
                    description: |-
                      If true, the limits are not enforced. Requests that exceed a limit are only counted in the members' metrics, and
                      are neither refused nor delayed.
                    type: boolean
                  sessions:
                    description: Number of sessions. A session is a lease under which the cluster stores request IDs.
                    format: int64
                    maximum: 2147483647.0
                    minimum: 0.0
                    nullable: true
                    type: integer
                  transactions:
                    description: Number of open transactions across clusters.
                    format: int64
                    maximum: 2147483647.0
                    minimum: 0.0
                    nullable: true
                    type: integer
                  watchers:
                    description: Number of watchers on each member.
                    format: int64
                    maximum: 2147483647.0
                    minimum: 0.0
                    nullable: true
                    type: integer
                  writeBytesPerSecond:
                    description: Bytes put per second on each member, such as 1Mi.
                    maxLength: 20
                    nullable: true
                    pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei|[eE]\+?[0-9]{1,2})?$
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: must be a size such as 512Mi or 10Gi
                      rule: isQuantity(string(self)) && !string(self).endsWith('m')
                  writesPerSecond:
                    description: Puts per second on each member.
                    format: int64
                    maximum: 2147483647.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                type: object
              rotation:
                default: {}
                description: When credentials are replaced. To rotate them now, give the annotation quorate.dev/rotate a new value.
                properties:
                  gracePeriod:
                    description: |-
                      How long replaced credentials stay valid. 0s revokes them immediately. Defaults to 10m. Only the four most
                      recently replaced credentials stay valid.
                    maxLength: 20
                    nullable: true
                    type: string
                    x-kubernetes-validations:
                    - message: must be a duration such as 30s, 10m or 1h30m; the units are ms, s, m, h and d
                      rule: self.matches('^[+]?(0|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+)$')
                  interval:
                    description: |-
                      Time between automatic rotations, such as 30d. It must be at least 1m, and at least as long as gracePeriod. By
                      default, credentials are not rotated automatically.
                    maxLength: 20
                    nullable: true
                    type: string
                    x-kubernetes-validations:
                    - message: must be a duration such as 30s, 10m or 1h30m; the units are ms, s, m, h and d
                      rule: self.matches('^[+]?(0|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+)$')
                type: object
              secretKeys:
                description: Other names for the keys of the Secret, for programs that expect particular names.
                properties:
                  ca:
                    description: The key of the members' certificate authorities. Defaults to ca.crt.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    pattern: ^\.?[-_a-zA-Z0-9][-._a-zA-Z0-9]*$
                    type: string
                  certificate:
                    description: The key of the client certificate. Defaults to tls.crt.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    pattern: ^\.?[-_a-zA-Z0-9][-._a-zA-Z0-9]*$
                    type: string
                  endpoints:
                    description: The key of the URL of the cluster's Service. Defaults to endpoints.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    pattern: ^\.?[-_a-zA-Z0-9][-._a-zA-Z0-9]*$
                    type: string
                  memberEndpoints:
                    description: The key of the comma-separated URLs of the endpoint Services. Defaults to member-endpoints.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    pattern: ^\.?[-_a-zA-Z0-9][-._a-zA-Z0-9]*$
                    type: string
                  password:
                    description: The key of the password. Defaults to password.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    pattern: ^\.?[-_a-zA-Z0-9][-._a-zA-Z0-9]*$
                    type: string
                  privateKey:
                    description: The key of the private key. Defaults to tls.key.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    pattern: ^\.?[-_a-zA-Z0-9][-._a-zA-Z0-9]*$
                    type: string
                  username:
                    description: The key of the user name. Defaults to username.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    pattern: ^\.?[-_a-zA-Z0-9][-._a-zA-Z0-9]*$
                    type: string
                type: object
              secretMetadata:
                description: Additional labels and annotations of the Secret.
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
              secretName:
                description: Name of the Secret that the operator creates. Defaults to NAME-credentials.
                maxLength: 253
                minLength: 1
                nullable: true
                type: string
              superuser:
                default: false
                description: 'Grants the role root: all keys, compaction, snapshots, membership and user management.'
                type: boolean
            required:
            - clusterName
            type: object
            x-kubernetes-validations:
            - message: spec.clusterName cannot change; create another ConsistentUser
              rule: self.clusterName == oldSelf.clusterName
            - message: spec.clusterNamespace cannot change; create another ConsistentUser
              rule: has(self.clusterNamespace) == has(oldSelf.clusterNamespace) && (!has(self.clusterNamespace) || self.clusterNamespace == oldSelf.clusterNamespace)
            - message: spec.secretName cannot change; create another ConsistentUser
              rule: has(self.secretName) == has(oldSelf.secretName) && (!has(self.secretName) || self.secretName == oldSelf.secretName)
          status:
            default:
              observedGeneration: -1
            description: The credentials and the quota of the user, as the operator last applied them.
            nullable: true
            properties:
              conditions:
                description: |-
                  Ready is True when the cluster and the Secret match the spec. Stalled is True while an edit is needed.
                  WithinQuota is False while the user has reached a limit.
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
              lastRotationTime:
                description: When the current credentials were created.
                nullable: true
                type: string
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
              previousValidUntil:
                description: When the last of the replaced credentials will be revoked. Absent after that.
                nullable: true
                type: string
              quota:
                description: The limits and usage of spec.quota, or of the quota in the namespace's grant.
                nullable: true
                properties:
                  lastUpdateTime:
                    default: ''
                    description: When a change of the limits or the usage was last recorded.
                    type: string
                  limits:
                    additionalProperties:
                      format: int64
                      type: integer
                    description: The limits in force, under the names of spec.quota. Sizes are in bytes.
                    type: object
                  reportOnly:
                    default: false
                    description: Whether the limits are only reported and not enforced.
                    type: boolean
                  used:
                    additionalProperties:
                      format: int64
                      type: integer
                    description: |-
                      The current usage, with the same field names as spec.quota. The operator reads it about every 15 seconds. The
                      usage of rates, watchers and lock waiters is reported only in the members' metrics.
                    type: object
                type: object
              secretName:
                description: The Secret that holds the credentials.
                nullable: true
                type: string
              username:
                description: The current user name in the cluster. It changes with each rotation.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: ConsistentUser
        type: object
        x-kubernetes-validations:
        - message: metadata.name can have at most 50 characters, because it is part of a certificate's common name; choose a shorter name
          rule: size(self.metadata.name) <= 50
    served: true
    storage: true
    subresources:
      status: {}
