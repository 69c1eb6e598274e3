apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    quorate.dev/defaults: '6'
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
  ingress:
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/managed-by: quorate
          quorate.dev/cluster-uid: 2f1c
    ports:
    - port: 2380
      protocol: TCP
  - from:
    - podSelector: {}
    ports:
    - port: 2379
      protocol: TCP
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: quorate-system
      podSelector:
        matchLabels:
          app.kubernetes.io/name: quorate-operator
    ports:
    - port: 2381
      protocol: TCP
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/name: prometheus
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: quorate-system
      podSelector:
        matchLabels:
          app.kubernetes.io/name: prometheus
    ports:
    - port: 2382
      protocol: TCP
  podSelector:
    matchLabels:
      app.kubernetes.io/managed-by: quorate
      quorate.dev/cluster-uid: 2f1c
  policyTypes:
  - Ingress
