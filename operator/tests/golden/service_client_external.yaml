apiVersion: v1
kind: Service
metadata:
  annotations:
    example.com/dns: db
    quorate.dev/objects-hash: h
  labels:
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: quorate
    app.kubernetes.io/name: quorate
    quorate.dev/cluster: orders
    quorate.dev/cluster-uid: 2f1c
    quorate.dev/incarnation: '1'
    tier: data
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
  externalTrafficPolicy: Local
  loadBalancerClass: example.com/internal
  loadBalancerSourceRanges:
  - 192.0.2.0/24
  ports:
  - name: client
    nodePort: 30079
    port: 2379
    protocol: TCP
    targetPort: 2379
  selector:
    app.kubernetes.io/managed-by: quorate
    quorate.dev/cluster: orders
    quorate.dev/cluster-uid: 2f1c
  type: LoadBalancer
