schedules:
- apiVersion: quorate.dev/v1alpha1
  kind: ConsistentScheduledBackup
  metadata: {name: nightly}
  spec: {clusterName: orders, schedule: 30 3 * * *, repository: {url: "s3://backups"}}
  status:
    observedGeneration: 1
    nextScheduleTime: "2025-10-10T03:30:00Z"
    overdueTime: "2025-10-10T04:30:00Z"
    lastVerifiedBackup: {backupName: nightly-1, time: "2025-10-09T03:30:00Z", clusters: [], sourceHash: a}
    window: {fromRevision: 1200, fromTime: "2025-10-02T03:30:00Z", toRevision: 49000, toTime: "2025-10-09T08:53:00Z"}
    conditions:
    - {type: Ready, status: "True", reason: Verified, message: "", lastTransitionTime: "2025-10-02T03:31:00Z"}
    - {type: Archiving, status: "True", reason: Archiving, message: "", lastTransitionTime: "2025-10-02T03:31:00Z"}
users:
- apiVersion: quorate.dev/v1alpha1
  kind: ConsistentUser
  metadata: {name: billing, generation: 1}
  spec: {clusterName: orders}
  status: &ready
    observedGeneration: 1
    conditions:
    - {type: Ready, status: "True", reason: Reconciled, message: "", lastTransitionTime: "2025-10-02T03:31:00Z"}
- apiVersion: quorate.dev/v1alpha1
  kind: ConsistentUser
  metadata: {name: edited, generation: 2}
  spec: {clusterName: orders}
  status: *ready
recoveries:
- apiVersion: quorate.dev/v1alpha1
  kind: ConsistentRecovery
  metadata: {name: finished}
  spec: {clusterName: orders}
  status: {observedGeneration: 1, phase: Completed, message: the cluster was rebuilt}
