apiVersion: v1
kind: Service
metadata:
  annotations:
    quorate.dev/objects-hash: h
  labels:
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: quorate
    app.kubernetes.io/name: quorate
    quorate.dev/cluster: orders
    quorate.dev/cluster-uid: 2f1c
    quorate.dev/incarnation: '1'
  name: orders
  namespace: shop
  ownerReferences:
  - apiVersion: quorate.dev/v1alpha1
    blockOwnerDeletion: false
    controller: true
    kind: ConsistentCluster
    name: orders
    uid: 2f1c
spec:
  ports:
  - name: client
    port: 2379
    protocol: TCP
    targetPort: 2379
  selector:
    app.kubernetes.io/managed-by: quorate
    quorate.dev/cluster: orders
    quorate.dev/cluster-uid: 2f1c
