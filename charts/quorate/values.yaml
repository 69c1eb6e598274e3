# The operator's image; it holds the member program too.
image:
  repository: quorate
  # The chart's appVersion when empty. Quote a tag that YAML would change, such as "1.0" or "007".
  tag: ""
  pullPolicy: IfNotPresent
# For the operator's own pod; clusters have spec.imagePullSecrets.
imagePullSecrets: []

# Name of the operator's objects instead of quorate-operator.
nameOverride: ""
# On every object of this chart.
commonLabels: {}
commonAnnotations: {}

# One works, the others stand by for its Lease.
replicas: 1
# Of the Deployment; that of Kubernetes when empty.
updateStrategy: {}

# Watch one namespace with a Role only, instead of all of them with a ClusterRole. Zones of nodes are not read then.
watchNamespace: ""

# Certificates are kept in Secrets. The operator gets, creates and updates them by their names; it never lists, watches or deletes any.
tlsSecrets:
  # false: no such right. Clusters then need spec.tls Disabled for clients and peers.
  enabled: true
  # Namespaces, which must exist, whose Secrets these rights are about, each by a Role of its own. Empty: every namespace that is
  # watched, since it is not known beforehand where clusters will be; list them where that is too much.
  namespaces: []

# Let the operator ask cert-manager for certificates, which spec.tls with certManager needs.
certManager: false

# Seconds that certificates, and the authorities of clusters, are valid; they are exchanged after two thirds. An authority must last
# at least as long as a certificate.
certificateLifetime: 7776000
authorityLifetime: 157680000

# Number of clusters that are reconciled at the same time.
concurrency: 16
# A filter such as info,quorate_operator=debug
log: info
# text or json
logFormat: text
# More flags, such as --concurrency=32, and environment variables, as in a pod.
additionalArgs: []
additionalEnv: []

resources:
  requests:
    cpu: 50m
    memory: 64Mi
  limits:
    memory: 256Mi

nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# On OpenShift, users and groups are left to the platform.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
serviceAccount:
  # false: it is there already, under the name below.
  create: true
  # That of the operator's objects when empty.
  name: ""
  annotations: {}
rbac:
  # Who has the ClusterRole view, edit or admin in a namespace may do the same with its clusters. Not with watchNamespace.
  aggregateClusterRoles: true
# false: the definition is installed and upgraded by other means.
installCRDs: true
# With installCRDs, install admission policies that keep `helm rollback` from downgrading the CRDs, which would erase newer fields.
preventCRDDowngrade: true

# For Prometheus and Grafana; nothing is made unless it is asked for here.
monitoring:
  # Labels that the Prometheus selects monitors and rules by, such as release: kube-prometheus-stack
  labels: {}
  interval: 30s
  # Namespaces that get their own PodMonitor and PrometheusRule, for a Prometheus that ignores namespace selectors, as on OpenShift.
  namespaces: []
  # A PodMonitor of the operator's own metrics.
  operator:
    enabled: false
  # A PodMonitor of the members of every cluster, whether they speak TLS or not.
  members:
    enabled: false
  # Alert rules, a PrometheusRule.
  rules:
    enabled: false
    # Where the directory docs/ of this project can be read, with a slash at its end: alerts link to their section there.
    docsUrl: ""
  # Dashboards in a ConfigMap with the labels that Grafana's sidecar looks for.
  dashboards:
    enabled: false
    # The release's own when empty.
    namespace: ""
    labels:
      grafana_dashboard: "1"
