apiVersion: apps/v1
kind: StatefulSet
metadata:
  annotations:
    quorate.dev/template-hash: abc
  finalizers:
  - quorate.dev/leave-before-delete
  labels:
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: quorate
    app.kubernetes.io/name: quorate
    quorate.dev/cluster: orders
    quorate.dev/cluster-uid: 2f1c
    quorate.dev/incarnation: '1'
    quorate.dev/member: orders-b7xk2
    quorate.dev/voter: 'true'
  name: orders-b7xk2
  namespace: shop
  ownerReferences:
  - apiVersion: quorate.dev/v1alpha1
    blockOwnerDeletion: false
    controller: true
    kind: ConsistentCluster
    name: orders
    uid: 2f1c
spec:
  podManagementPolicy: Parallel
  replicas: 0
  revisionHistoryLimit: 2
  selector:
    matchLabels:
      app.kubernetes.io/managed-by: quorate
      quorate.dev/cluster-uid: 2f1c
      quorate.dev/member: orders-b7xk2
  serviceName: orders-peer
  template:
    metadata:
      annotations:
        kubectl.kubernetes.io/default-container: member
        quorate.dev/base-hash: 08710aa84ca47aea
        quorate.dev/template-hash: abc
      labels:
        app.kubernetes.io/instance: orders
        app.kubernetes.io/managed-by: quorate
        app.kubernetes.io/name: quorate
        quorate.dev/cluster: orders
        quorate.dev/cluster-uid: 2f1c
        quorate.dev/incarnation: '1'
        quorate.dev/member: orders-b7xk2
        quorate.dev/voter: 'true'
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/managed-by: quorate
                  quorate.dev/cluster-uid: 2f1c
                  quorate.dev/voter: 'true'
              topologyKey: kubernetes.io/hostname
            weight: 100
      automountServiceAccountToken: false
      containers:
      - args:
        - --name=orders-b7xk2
        - --data-dir=/data/member
        - --listen-client-urls=http://0.0.0.0:2379
        - --listen-peer-urls=http://0.0.0.0:2380
        - --listen-admin-urls=http://0.0.0.0:2381
        - --initial-advertise-peer-urls=http://orders-b7xk2.shop.svc:2380
        - --advertise-client-urls=http://orders-b7xk2.shop.svc:2379
        - --initial-cluster=orders-b7xk2=http://orders-b7xk2.shop.svc:2380
        - --initial-cluster-state=existing
        - --initial-cluster-token=2f1c-1
        - --heartbeat-interval=50
        - --election-timeout=150
        - --join-urls=http://orders-peer.shop.svc:2380
        command:
        - quorate-node
        env:
        - name: RUST_BACKTRACE
          value: '1'
        image: quorate:dev
        imagePullPolicy: IfNotPresent
        lifecycle:
          preStop:
            sleep:
              seconds: 3
        livenessProbe:
          failureThreshold: 10
          httpGet:
            path: /livez
            port: 2379
            scheme: HTTP
          periodSeconds: 3
          successThreshold: 1
          timeoutSeconds: 3
        name: member
        ports:
        - containerPort: 2379
          name: client
          protocol: TCP
        - containerPort: 2380
          name: peer
          protocol: TCP
        - containerPort: 2381
          name: admin
          protocol: TCP
        readinessProbe:
          failureThreshold: 2
          httpGet:
            path: /readyz?exclude=not_slow
            port: 2379
            scheme: HTTP
          periodSeconds: 3
          successThreshold: 1
          timeoutSeconds: 3
        resources:
          requests:
            cpu: 500m
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        startupProbe:
          failureThreshold: 28800
          httpGet:
            path: /livez
            port: 2379
            scheme: HTTP
          periodSeconds: 3
          successThreshold: 1
          timeoutSeconds: 3
        volumeMounts:
        - mountPath: /data
          name: data
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 30
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/managed-by: quorate
            quorate.dev/cluster-uid: 2f1c
            quorate.dev/voter: 'true'
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - name: data
        persistentVolumeClaim:
          claimName: orders-b7xk2-data
  updateStrategy:
    type: OnDelete
