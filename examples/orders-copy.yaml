# A new cluster that starts from the newest backup of `orders` (backup.yaml). etcd snapshots work too.
apiVersion: quorate.dev/v1alpha1
kind: ConsistentCluster
metadata:
  name: orders-copy
spec:
  replicas: 3
  bootstrap:
    restore:
      claimName: orders-backups
      # path: snapshot.db   # a specific file
