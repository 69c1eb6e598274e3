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
  readyReplicas: 0
  clusterID: 8d1
  incarnation: 1
  membership:
    configIndex: 40000
    voters: 3
    learners: 0
  quorum:
    required: 2
    reachable: 0
    caughtUp: 0
    tolerates: 0
  failover:
    count: 2
    lastDurationMs: 412
    lastReason: LeaderUnreachable
  members:
  - name: orders-b7xk2
    id: a1
    role: PreCandidate
    ready: false
    source: Direct
    version: 0.1.0
  - name: orders-c4mzq
    id: a2
    role: Unknown
    ready: false
    source: Leader
  - name: orders-d9wpt
    id: a3
    role: Unknown
    ready: false
    source: Leader
  conditions:
  - type: Ready
    status: 'False'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: QuorumLost
    message: 'the quorum is lost for good: 1 voter still has its volume, and 2 are needed. Bring a lost volume back; the data of a lost majority cannot be rebuilt'
  - type: Available
    status: 'False'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: QuorumLost
    message: 'the quorum is lost for good: 1 voter still has its volume, and 2 are needed. Bring a lost volume back; the data of a lost majority cannot be rebuilt'
  - type: Progressing
    status: 'False'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: QuorumLost
    message: 'the quorum is lost for good: 1 voter still has its volume, and 2 are needed. Bring a lost volume back; the data of a lost majority cannot be rebuilt'
  - type: Degraded
    status: 'True'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: MemberUnhealthy
    message: 'the quorum is lost for good: 1 voter still has its volume, and 2 are needed. Bring a lost volume back; the data of a lost majority cannot be rebuilt'
  - type: LeaderServing
    status: 'False'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: ElectionInProgress
    message: 1 member answers, and none is the leader
  - type: FailoverReady
    status: Unknown
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: NoLeader
    message: there is no leader, so it is not known which members are caught up
  - type: MembershipStable
    status: Unknown
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: NoLeader
    message: there is no leader, so the current membership is not known
  - type: Stalled
    status: 'True'
    observedGeneration: 7
    lastTransitionTime: '2025-10-09T08:40:00Z'
    reason: QuorumLost
    message: 'the quorum is lost for good: 1 voter still has its volume, and 2 are needed. Bring a lost volume back; the data of a lost majority cannot be rebuilt'
