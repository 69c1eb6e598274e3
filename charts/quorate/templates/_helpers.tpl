{{- /*
Fails if values are missing that every supported chart has. `helm upgrade --reuse-values` carries the values of the first
installed chart through all upgrades, and rendering those could drop the security contexts or the protection of the CRDs.
Each template that reads such a value includes this first.
*/ -}}
{{- define "quorate.checkValues" -}}
{{- range list "logFormat" "preventCRDDowngrade" "rbac" "serviceAccount" -}}
{{- if not (hasKey $.Values .) -}}
{{- fail (printf "the value %s is missing: use --reset-then-reuse-values instead of --reuse-values, and do not set it to null" .) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{- /* The name of the chart's objects. The label app.kubernetes.io/name never changes, because NetworkPolicies admit the operator by it. */ -}}
{{- define "quorate.name" -}}
{{- .Values.nameOverride | default "quorate-operator" }}
{{- end }}

{{- define "quorate.serviceAccountName" -}}
{{- .Values.serviceAccount.name | default (include "quorate.name" .) }}
{{- end }}

{{- /* The operator's image, which members of new clusters run too. */ -}}
{{- define "quorate.image" -}}
{{- $tag := .Values.image.tag -}}
{{- /* An unquoted number in a values file is a float, which would print as 2.0261225e+07. */ -}}
{{- if or (kindIs "float64" $tag) (kindIs "int64" $tag) }}{{ $tag = $tag | int64 | toString }}{{ end -}}
{{ .Values.image.repository }}:{{ $tag | default .Chart.AppVersion }}
{{- end }}

{{- /* An API server refuses a label with the + that tools put into a chart's version. */ -}}
{{- define "quorate.labelValue" -}}
{{- . | replace "+" "_" | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "quorate.labels" -}}
{{- $own := dict "app.kubernetes.io/name" "quorate-operator" "app.kubernetes.io/instance" .Release.Name -}}
{{- $_ := set $own "app.kubernetes.io/version" (include "quorate.labelValue" .Chart.AppVersion) -}}
{{- $_ := set $own "app.kubernetes.io/managed-by" .Release.Service -}}
{{- $_ := set $own "helm.sh/chart" (include "quorate.labelValue" (printf "%s-%s" .Chart.Name .Chart.Version)) -}}
{{- toYaml (merge $own .Values.commonLabels) }}
{{- end }}

{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate-operator
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- /* The labels and annotations of every object. */ -}}
{{- define "quorate.metadata" -}}
labels: {{- include "quorate.labels" . | nindent 2 }}
{{- with .Values.commonAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- /* Cluster-wide names carry the release's namespace, so that two namespaced installations do not conflict. */ -}}
{{- define "quorate.clusterName" -}}
{{ include "quorate.name" . }}-{{ .Release.Namespace }}
{{- end }}

{{- /* OpenShift assigns a range of user IDs to each namespace, and refuses a pod with another ID. */ -}}
{{- define "quorate.podSecurityContext" -}}
{{- $context := deepCopy .Values.podSecurityContext -}}
{{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" -}}
{{- $context = omit $context "runAsUser" "runAsGroup" "fsGroup" -}}
{{- end -}}
{{- toYaml $context }}
{{- end }}

{{- /* Permissions for the Secrets that hold certificates. The operator accesses each Secret by name, and never deletes one. */ -}}
{{- define "quorate.secretRules" -}}
- apiGroups: [""]
  resources: [secrets]
  verbs: [get, create, update, delete]
{{- end }}

{{- /* Permissions for clusters and the objects that they own. On OpenShift, changing the owner of an object requires permission to delete it. */ -}}
{{- define "quorate.rules" -}}
- apiGroups: [quorate.dev]
  resources: [consistentclusters]
  verbs: [get, list, watch, patch]
- apiGroups: [quorate.dev]
  resources: [consistentrecoveries, consistentusers]
  verbs: [list, watch]
- apiGroups: [quorate.dev]
  resources: [consistentclusters/status, consistentrecoveries/status, consistentusers/status]
  verbs: [patch]
{{ include "quorate.backupRules" . }}
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get, list, watch, create, update, delete]
# Create is for dry runs before a restart, and for the pods that inspect and restore volumes.
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [pods/eviction]
  verbs: [create]
- apiGroups: [""]
  resources: [pods/resize]
  verbs: [patch]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [services]
  verbs: [get, list, watch, create, patch, delete]
{{- if and .Values.tlsSecrets.enabled (not .Values.tlsSecrets.namespaces) }}
{{ include "quorate.secretRules" . }}
{{- end }}
{{- if .Values.certManager }}
- apiGroups: [cert-manager.io]
  resources: [certificates]
  verbs: [get, create, patch, delete]
{{- end }}
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [list, watch, create, patch, delete]
# To detect that a namespace is being deleted, which finalizers must not block. A Role grants this for its own namespace.
- apiGroups: [""]
  resources: [namespaces]
  verbs: [get]
# OpenShift also requires this permission, because the leader's EndpointSlice contains a pod address.
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices/restricted]
  verbs: [create]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create]
# To report why a pod is not created.
- apiGroups: [""]
  resources: [events]
  verbs: [list]
{{- end }}
