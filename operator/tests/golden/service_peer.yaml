apiVersion: v1
kind: Service
metadata:
  annotations:
    quorate.dev/defaults: '2'
    quorate.dev/founding-image: quorate:dev
    quorate.dev/objects-hash: h
  labels:
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: quorate
    app.kubernetes.io/name: quorate
    quorate.dev/cluster: orders
    quorate.dev/cluster-uid: 2f1c
    quorate.dev/incarnation: '1'
  name: orders-peer
  namespace: shop
  ownerReferences:
  - apiVersion: quorate.dev/v1alpha1
    blockOwnerDeletion: false
    controller: true
    kind: ConsistentCluster
    name: orders
    uid: 2f1c
spec:
  clusterIP: None
  ports:
  - name: client
    port: 2379
    protocol: TCP
    targetPort: 2379
  - name: peer
    port: 2380
    protocol: TCP
    targetPort: 2380
  - name: admin
    port: 2381
    protocol: TCP
    targetPort: 2381
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/managed-by: quorate
    quorate.dev/cluster: orders
    quorate.dev/cluster-uid: 2f1c
