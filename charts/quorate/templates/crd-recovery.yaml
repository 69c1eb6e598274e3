{{- if .Values.installCRDs }}
# Generated from operator/api. `cargo xtask crds` writes it anew.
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
    - jsonPath: .status.source.claimName
      name: Source
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A one-time request to rebuild a cluster that has lost its quorum.
        properties:
          spec:
            description: A one-time request to rebuild a cluster that has lost its quorum.
            properties:
              approve:
                description: Set this to status.planHash to accept status.possibleLoss and rebuild the cluster.
                maxLength: 64
                nullable: true
                type: string
              backup:
                description: Backup to recover from. By default, the most complete surviving volume is used.
                nullable: true
                properties:
                  claimName:
                    description: PersistentVolumeClaim in this namespace that holds the backup. It is mounted read-only. Omit it in local mode.
                    maxLength: 253
                    minLength: 1
                    type: string
                  path:
                    description: |-
                      Path of the backup within the volume; in local mode, relative to the manifest. A directory of backups selects the newest one.
                      Defaults to the root of the volume.
                    maxLength: 1024
                    type: string
                required:
                - claimName
                type: object
              clusterName:
                description: Name of the ConsistentCluster in this namespace.
                maxLength: 40
                minLength: 1
                type: string
              lostMembers:
                description: |-
                  Members that you confirm are permanently down, for example because their node was destroyed. The operator neither waits for their
                  pods to stop nor reads their volumes.
                items:
                  maxLength: 63
                  minLength: 1
                  type: string
                maxItems: 15
                type: array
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
              copies:
                description: The volumes and the backup that were inspected, the most complete first.
                items:
                  properties:
                    claimName:
                      description: Name of the PersistentVolumeClaim.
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
                description: Identifies this source and this loss. See spec.approve.
                nullable: true
                type: string
              possibleLoss:
                description: Which acknowledged writes may be missing after the recovery.
                nullable: true
                type: string
              source:
                description: The copy from which the cluster is rebuilt.
                nullable: true
                properties:
                  claimName:
                    description: PersistentVolumeClaim in this namespace that holds the backup. It is mounted read-only. Omit it in local mode.
                    maxLength: 253
                    minLength: 1
                    type: string
                  path:
                    description: |-
                      Path of the backup within the volume; in local mode, relative to the manifest. A directory of backups selects the newest one.
                      Defaults to the root of the volume.
                    maxLength: 1024
                    type: string
                required:
                - claimName
                type: object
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
