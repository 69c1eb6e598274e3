# Runs a program in one of two pods at a time, with the cluster in orders.yaml. Replace YOUR-IMAGE with an image that
# contains quoratectl and /scheduler. This prints the name of the active pod:
#
#   kubectl quorate ctl orders -- elect --listen scheduler/leader
apiVersion: quorate.dev/v1alpha1
kind: ConsistentUser
metadata:
  name: scheduler
spec:
  clusterName: orders
  permissions:
    - {prefix: scheduler/, access: ReadWrite}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: scheduler
spec:
  replicas: 2
  selector:
    matchLabels: {app: scheduler}
  template:
    metadata:
      labels: {app: scheduler}
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: scheduler
          image: YOUR-IMAGE
          command: [quoratectl, elect, scheduler/leader, $(POD_NAME), --, /scheduler]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          env:
            - {name: QUORATE_SECRET_DIR, value: /quorate}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          volumeMounts: [{name: quorate, mountPath: /quorate, readOnly: true}]
      volumes:
        - name: quorate
          secret: {secretName: scheduler-credentials, defaultMode: 0440}
