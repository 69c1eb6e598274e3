# A read-only replica of the cluster in orders.yaml. docs/operate/replicas.md describes switchover and failover.
apiVersion: quorate.dev/v1alpha1
kind: ConsistentCluster
metadata:
  name: orders-standby
spec:
  replicas: 3
  replica:
    role: Replica
    source:
      clusterName: orders
      # For a primary at another site, replace clusterName with:
      # quorate:
      #   endpoints: [https://orders.west.example.com:2379]
      #   tlsSecretRef: {name: west-replicator}
