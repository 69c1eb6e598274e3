metadata:
  annotations:
    kubectl.kubernetes.io/default-container: member
    quorate.dev/base-hash: 1326e947727b216c
    quorate.dev/template-hash: abc
    quorate.dev/tls: Required/Required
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
    - --listen-client-urls=https://0.0.0.0:2379
    - --listen-peer-urls=https://0.0.0.0:2380
    - --listen-admin-urls=http://0.0.0.0:2381
    - --initial-advertise-peer-urls=https://orders-b7xk2.shop.svc:2380
    - --advertise-client-urls=https://orders-b7xk2.shop.svc:2379
    - --initial-cluster=orders-b7xk2=https://orders-b7xk2.shop.svc:2380
    - --initial-cluster-state=existing
    - --initial-cluster-token=2f1c-1
    - --heartbeat-interval=50
    - --election-timeout=150
    - --auto-compaction-retention=30m
    - --join-urls=https://orders-peer.shop.svc:2380
    - --client-tls-mode=required
    - --cert-file=/tls/server.crt
    - --key-file=/tls/server.key
    - --trusted-ca-file=/tls/ca.crt
    - --peer-tls-mode=required
    - --peer-cert-file=/tls-peer/tls.crt
    - --peer-key-file=/tls-peer/tls.key
    - --peer-trusted-ca-file=/tls-peer/ca.crt
    - --admin-tls-mode=required
    - --admin-cert-file=/tls/server.crt
    - --admin-key-file=/tls/server.key
    - --admin-trusted-ca-file=/tls/ca.crt
    - --tls-cluster=2f1c
    - --listen-metrics-urls=http://0.0.0.0:2382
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
        port: 2382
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
    - containerPort: 2382
      name: metrics
      protocol: TCP
    readinessProbe:
      failureThreshold: 2
      httpGet:
        path: /readyz?exclude=not_slow
        port: 2382
        scheme: HTTP
      periodSeconds: 3
      successThreshold: 1
      timeoutSeconds: 3
    resources:
      requests:
        cpu: 100m
        memory: 256Mi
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
        port: 2382
        scheme: HTTP
      periodSeconds: 3
      successThreshold: 1
      timeoutSeconds: 3
    volumeMounts:
    - mountPath: /data
      name: data
    - mountPath: /tls
      name: tls
      readOnly: true
    - mountPath: /tls-peer
      name: tls-peer
      readOnly: true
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
  - name: tls
    secret:
      defaultMode: 288
      secretName: orders-b7xk2-tls
  - name: tls-peer
    secret:
      defaultMode: 288
      secretName: orders-b7xk2-peer-tls
