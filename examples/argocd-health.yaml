# Health check of the five Quorate kinds for Argo CD:
#
#   kubectl patch configmap argocd-cm -n argocd --patch-file examples/argocd-health.yaml
data:
  resource.customizations.health.quorate.dev_ConsistentCluster: &check |
    local status = obj.status or {}
    local conditions = {}
    for _, condition in ipairs(status.conditions or {}) do
      conditions[condition.type] = condition
    end
    local ready, stalled = conditions.Ready, conditions.Stalled
    -- A finished backup or recovery is never updated again, and earlier releases gave recoveries no conditions.
    if status.phase == "Failed" then
      return {status = "Degraded", message = status.message or ready.message}
    end
    if status.phase == "Completed" and obj.kind == "ConsistentRecovery" then
      return {status = "Healthy", message = status.message}
    end
    if ready == nil or status.observedGeneration ~= obj.metadata.generation then
      return {status = "Progressing", message = "waiting for the operator"}
    end
    if stalled ~= nil and stalled.status == "True" then
      return {status = "Degraded", message = stalled.message}
    end
    if ready.status == "True" then
      return {status = "Healthy", message = ready.message}
    end
    local byReason = {
      Paused = "Suspended", MemberFenced = "Suspended", WaitingForApproval = "Suspended",
      Unavailable = "Degraded", WritesRefused = "Degraded", ReconcileFailed = "Degraded", NotFollowing = "Degraded",
      AwaitingApproval = "Suspended", NodeNotReady = "Degraded", DNSFailure = "Degraded",
      InvalidSpec = "Degraded", SecretConflict = "Degraded", ClusterTooOld = "Degraded",
    }
    if ready.reason == "Expired" then
      return {status = "Healthy", message = ready.message}
    end
    if obj.kind:find("Backup") and ready.status == "False" and ready.reason ~= "InProgress" then
      return {status = ready.reason == "ClusterStopped" and "Suspended" or "Degraded", message = ready.message}
    end
    return {status = byReason[ready.reason] or "Progressing", message = ready.message}
  resource.customizations.health.quorate.dev_ConsistentUser: *check
  resource.customizations.health.quorate.dev_ConsistentRecovery: *check
  resource.customizations.health.quorate.dev_ConsistentBackup: *check
  resource.customizations.health.quorate.dev_ConsistentScheduledBackup: *check
