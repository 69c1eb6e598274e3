# What a cluster must be able to do before anything is tested on it: provision a volume, run a pod of an ordinary user on
# it, resolve a Service's name and reach its address from another node. The pod `client` succeeds only if all of it works.
apiVersion: v1
kind: Namespace
metadata:
  name: quorate-check
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
  namespace: quorate-check
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Mi
---
apiVersion: v1
kind: Service
metadata:
  name: server
  namespace: quorate-check
spec:
  selector:
    app: server
  ports:
    - port: 80
      targetPort: 8080
---
apiVersion: v1
kind: Pod
metadata:
  name: server
  namespace: quorate-check
  labels:
    app: server
spec:
  terminationGracePeriodSeconds: 0
  nodeSelector:
    kubernetes.io/hostname: @NAME@-worker
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
  containers:
    - name: server
      image: @BUSYBOX@
      command: [sh, -c, "echo written to the volume >/data/answer && exec httpd -f -p 8080 -h /data"]
      volumeMounts:
        - name: data
          mountPath: /data
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: data
---
apiVersion: v1
kind: Pod
metadata:
  name: client
  namespace: quorate-check
spec:
  terminationGracePeriodSeconds: 0
  restartPolicy: Never
  nodeSelector:
    kubernetes.io/hostname: @NAME@-worker2
  containers:
    - name: client
      image: @BUSYBOX@
      command:
        - sh
        - -c
        - |
          for attempt in $(seq 120); do
            # Not wget: Debian's static build of it ends with a segmentation fault.
            printf 'GET /answer HTTP/1.0\r\n\r\n' | nc -w 3 server.quorate-check.svc.cluster.local 80 >/tmp/answer 2>&1
            grep 'written to the volume' /tmp/answer && exit 0
            sleep 1
          done
          cat /tmp/answer
          exit 1
