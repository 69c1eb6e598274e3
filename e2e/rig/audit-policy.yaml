# Who did what to which object, without the objects: enough to show what an operator asked for and how often. Changes of
# StatefulSets are shown whole, since whether one stops a member stands in its body, and so are those of clusters: a person may
# have asked for it. What kubelets tell of pods says when a member was ready again. Evictions show their preconditions.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
omitManagedFields: true
rules:
  - level: Request
    verbs: [create, update, patch]
    resources:
      - group: apps
        resources: [statefulsets]
      - group: quorate.dev
        resources: [consistentclusters, consistentclusters/scale]
      - group: ""
        resources: [pods/status, pods/eviction]
  - level: Metadata
