# Health check of a ConsistentCluster and a ConsistentUser for Argo CD:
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
      InvalidSpec = "Degraded", SecretConflict = "Degraded", ClusterTooOld = "Degraded",
    }
    return {status = byReason[ready.reason] or "Progressing", message = ready.message}
  resource.customizations.health.quorate.dev_ConsistentUser: *check
