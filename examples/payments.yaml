# Placement: five voters over three zones, on nodes of their own, with room to grow and a registry that asks for a password.
# production.yaml adds authentication, backups and monitoring.
apiVersion: quorate.dev/v1alpha1
kind: ConsistentCluster
metadata:
  name: payments
spec:
  replicas: 5
  image: registry.example.com/quorate:1.0
  imagePullSecrets:
  - name: registry
  storage:
    size: 20Gi
    storageClassName: fast
  resources:
    requests: {cpu: "1", memory: 6Gi}
    limits: {memory: 6Gi}
  options:
    quotaBackendBytes: 2Gi
    logFormat: json
  topology:
    podAntiAffinity: Required # two members never share a node
  podTemplate:
    metadata:
      labels: {cost-center: "42"}
      annotations: {example.com/team: payments}
    priorityClassName: data
    nodeSelector: {disk: fast}
    tolerations:
    - {key: stateful, operator: Exists}
    topologySpreadConstraints: # replaces the default rule, which prefers an even spread
    - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: DoNotSchedule}
