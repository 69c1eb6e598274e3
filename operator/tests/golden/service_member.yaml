apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: quorate
    app.kubernetes.io/name: quorate
    quorate.dev/cluster: orders
    quorate.dev/cluster-uid: 2f1c
    quorate.dev/incarnation: '1'
    quorate.dev/member: orders-b7xk2
  name: orders-b7xk2
  namespace: shop
  ownerReferences:
  - apiVersion: apps/v1
    blockOwnerDeletion: false
    controller: true
    kind: StatefulSet
    name: orders-b7xk2
    uid: uid-1
spec:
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
    quorate.dev/incarnation: '1'
    quorate.dev/member: orders-b7xk2
