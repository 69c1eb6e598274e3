apiVersion: quorate.dev/v1alpha1
kind: ConsistentCluster
metadata:
  name: orders
  namespace: shop
  generation: 7
  uid: 4f5a
spec:
  replicas: 3
  image: quorate:1.0
status:
  observedGeneration: 7
  lastObservedTime: '2025-10-09T08:53:20Z'
  replicas: 3
  readyReplicas: 2
  clusterID: 8d1
  incarnation: 1
  leader:
    name: orders-b7xk2
    id: a1
    term: 4
    ownTermIndex: 41000
    committed: true
    applied: true
  membership:
    configIndex: 40000
    voters: 3
    learners: 0
  raft:
    term: 4
    commitIndex: 50000
    lastApplied: 50000
    pendingEntries: 0
    leaderHeartbeatAgeMs: 15
    elections: 2
  quorum:
    required: 2
    reachable: 2
    caughtUp: 2
    tolerates: 0
  failover:
    count: 2
    lastDurationMs: 412
    lastReason: LeaderUnreachable
  members:
  - name: orders-b7xk2
    id: a1
    role: Leader
    ready: true
    source: Direct
    version: 0.8.0
    matchLag: 0
  - name: orders-c4mzq
    id: a2
    role: Unknown
    ready: false
    source: Leader
  - name: orders-d9wpt
    id: a3
    role: Follower
    ready: true
    source: Direct
    version: 0.8.0
    matchLag: 0
  conditions:
  - type: Ready
    status: 'False'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: OperationInProgress
    message: 'orders-c4mzq does not answer yet: CrashLoopBackOff; the wait ends when it is ready; if that takes minutes, check its pod and its log'
  - type: Available
    status: 'True'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: QuorumHealthy
    message: a linearizable read succeeded
  - type: Progressing
    status: 'True'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: Reconciling
    message: 'orders-c4mzq does not answer yet: CrashLoopBackOff; the wait ends when it is ready; if that takes minutes, check its pod and its log'
  - type: Degraded
    status: 'True'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: PodRejected
    message: 'orders-c4mzq: CrashLoopBackOff'
  - type: LeaderServing
    status: 'True'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: OwnTermApplied
    message: the leader of term 4 serves requests
  - type: FailoverReady
    status: 'False'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: NoMargin
    message: besides the leader, 1 voter is reachable and 1 caught up; 2 are needed
  - type: MembershipStable
    status: 'True'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: Stable
    message: the last membership change is the log entry 40000
  - type: ReplicationSatisfied
    status: 'False'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: WritesWait
    message: writes wait for zone-c, which ALL asks for; bring it back, or change spec.replication
  - type: Stalled
    status: 'False'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: NotStalled
    message: the operator needs no help
  plan:
  - step: Observe
    waits: MemberStarting
