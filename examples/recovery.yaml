# Rebuilds the cluster `orders` after a permanent loss of quorum. `kubectl quorate recover orders` does the same.
#
#   kubectl get consistentrecovery orders-recovery -o yaml     shows status.possibleLoss and status.planHash
#   kubectl patch consistentrecovery orders-recovery --type merge -p '{"spec":{"approve":"PLAN_HASH"}}'
apiVersion: quorate.dev/v1alpha1
kind: ConsistentRecovery
metadata:
  name: orders-recovery
spec:
  clusterName: orders
  # backup: {claimName: orders-backups}   # if no volume survives
  # lostMembers: [orders-b7xk2]           # members on nodes that will not return
