# Health check of the five Quorate kinds for Argo CD:
#
#   kubectl patch configmap argocd-cm -n argocd --patch-file examples/argocd-health.yaml
#
# Argo CD runs this script without Lua's string library.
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
      return {status = "Degraded", message = status.message or (ready and ready.message)}
    end
    if status.phase == "Completed" and obj.kind == "ConsistentRecovery" then
      return {status = "Healthy", message = status.message}
    end
    -- A ConsistentBackup has observedGeneration only in its conditions.
    if ready == nil or (status.observedGeneration or ready.observedGeneration) ~= obj.metadata.generation then
      return {status = "Progressing", message = "waiting for the operator"}
    end
    if stalled ~= nil and stalled.status == "True" then
      return {status = "Degraded", message = stalled.message}
    end
    if ready.status == "True" then
      return {status = "Healthy", message = ready.message}
    end
    local isPodDown = ready.reason == "PodStuck" or ready.reason == "NodeCordoned"
    if isPodDown and conditions.Available ~= nil and conditions.Available.status ~= "True" then
      return {status = "Degraded", message = ready.message}
    end
    local byReason = {
      Paused = "Suspended", MemberFenced = "Suspended", WaitingForApproval = "Suspended",
      Unavailable = "Degraded", WritesRefused = "Degraded", ReconcileFailed = "Degraded", NotFollowing = "Degraded",
      AwaitingApproval = "Suspended", NodeNotReady = "Degraded", DNSFailure = "Degraded",
      InvalidSpec = "Degraded", SecretConflict = "Degraded", RevocationPending = "Degraded",
      ClusterStopped = "Suspended", Expired = "Healthy", InProgress = "Progressing",
      -- A backup that is created together with its cluster must not fail the sync.
      ClusterNotFound = "Progressing", ClusterUnavailable = "Progressing",
    }
    local isBackup = obj.kind == "ConsistentBackup" or obj.kind == "ConsistentScheduledBackup"
    local otherwise = (isBackup and ready.status == "False") and "Degraded" or "Progressing"
    return {status = byReason[ready.reason] or otherwise, message = ready.message}
  resource.customizations.health.quorate.dev_ConsistentUser: *check
  resource.customizations.health.quorate.dev_ConsistentRecovery: *check
  resource.customizations.health.quorate.dev_ConsistentBackup: *check
  resource.customizations.health.quorate.dev_ConsistentScheduledBackup: *check
