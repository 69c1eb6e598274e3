# A server, and a client on another node that calls it through a Service once a second. The client logs every result.
apiVersion: v1
kind: Namespace
metadata: {name: @NAMESPACE@}
---
apiVersion: v1
kind: Service
metadata: {name: server, namespace: @NAMESPACE@}
spec:
  selector: {app: server}
  ports: [{port: 8080}]
---
apiVersion: v1
kind: Pod
metadata: {name: server, namespace: @NAMESPACE@, labels: {app: server}}
spec:
  nodeSelector: {kubernetes.io/hostname: @SERVER_NODE@}
  tolerations: [{key: node-role.kubernetes.io/control-plane, operator: Exists}]
  terminationGracePeriodSeconds: 0
  containers:
    - name: server
      image: @BUSYBOX@
      command: [sh, -c, "echo served >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"]
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: @NAMESPACE@}
spec:
  nodeSelector: {kubernetes.io/hostname: @CLIENT_NODE@}
  tolerations: [{key: node-role.kubernetes.io/control-plane, operator: Exists}]
  terminationGracePeriodSeconds: 0
  containers:
    - name: client
      image: @BUSYBOX@
      command:
        - sh
        - -c
        - |
          # The variable is missing if the kubelet had not seen the Service yet. The container then restarts.
          set -u
          : "$SERVER_SERVICE_HOST"
          call() { printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 20 "$SERVER_SERVICE_HOST" 8080 | grep -x served; }
          until call >/dev/null 2>&1; do sleep 1; done
          while :; do call || echo failed; sleep 1; done
