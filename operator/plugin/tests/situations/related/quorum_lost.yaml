backups:
- apiVersion: quorate.dev/v1alpha1
  kind: ConsistentBackup
  metadata: {name: before-upgrade, creationTimestamp: "2025-10-08T08:00:00Z"}
  spec: {clusterName: orders, repository: {url: "s3://backups"}}
  status:
    phase: Completed
    conditions:
    - {type: Ready, status: "True", reason: Verified, message: "", lastTransitionTime: "2025-10-08T08:01:00Z"}
- apiVersion: quorate.dev/v1alpha1
  kind: ConsistentBackup
  metadata: {name: today, creationTimestamp: "2025-10-09T08:40:00Z"}
  spec: {clusterName: orders, repository: {url: "s3://backups"}}
  status:
    phase: Failed
    conditions:
    - {type: Ready, status: "False", reason: Failed, message: the cluster has no leader, lastTransitionTime: "2025-10-09T08:41:00Z"}
usersError: "cannot list consistentusers: access is forbidden"
recoveries:
- apiVersion: quorate.dev/v1alpha1
  kind: ConsistentRecovery
  metadata: {name: orders-recovery}
  spec: {clusterName: orders}
  status:
    observedGeneration: 1
    phase: AwaitingApproval
    message: set spec.approve to 3f9a1c
    possibleLoss: writes after revision 49000
