{{- include "quorate.checkValues" . -}}
{{- $subject := list (dict "kind" "ServiceAccount" "name" (include "quorate.serviceAccountName" .) "namespace" .Release.Namespace) }}
{{- if .Values.watchNamespace }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "quorate.clusterName" . }}
  namespace: {{ .Values.watchNamespace | quote }}
  {{- include "quorate.metadata" . | nindent 2 }}
rules:
{{ include "quorate.rules" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "quorate.clusterName" . }}
  namespace: {{ .Values.watchNamespace | quote }}
  {{- include "quorate.metadata" . | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "quorate.clusterName" . }}
subjects: {{- toYaml $subject | nindent 2 }}
{{- else }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "quorate.clusterName" . }}
  {{- include "quorate.metadata" . | nindent 2 }}
rules:
{{ include "quorate.rules" . }}
# To read the zone of each member's node, and whether a restarted member could run there or elsewhere.
- apiGroups: [""]
  resources: [nodes, persistentvolumes]
  verbs: [get]
# To notice a new node for a learner that is in the wrong zone.
- apiGroups: [""]
  resources: [nodes]
  verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "quorate.clusterName" . }}
  {{- include "quorate.metadata" . | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ include "quorate.clusterName" . }}
subjects: {{- toYaml $subject | nindent 2 }}
{{- end }}
{{- if .Values.tlsSecrets.enabled }}
{{- range .Values.tlsSecrets.namespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "quorate.clusterName" $ }}-secrets
  namespace: {{ . | quote }}
  {{- include "quorate.metadata" $ | nindent 2 }}
rules:
{{ include "quorate.secretRules" $ }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "quorate.clusterName" $ }}-secrets
  namespace: {{ . | quote }}
  {{- include "quorate.metadata" $ | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "quorate.clusterName" $ }}-secrets
subjects: {{- toYaml $subject | nindent 2 }}
{{- end }}
{{- end }}
---
# For leader election: only the operator that holds the Lease is active.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "quorate.name" . }}-lease
  namespace: {{ .Release.Namespace | quote }}
  {{- include "quorate.metadata" . | nindent 2 }}
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [create]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [{{ include "quorate.name" . }}]
  verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "quorate.name" . }}-lease
  namespace: {{ .Release.Namespace | quote }}
  {{- include "quorate.metadata" . | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "quorate.name" . }}-lease
subjects: {{- toYaml $subject | nindent 2 }}
{{- if and .Values.rbac.aggregateClusterRoles (not .Values.watchNamespace) }}
{{- /* Extends the roles view and edit to Quorate's resources. The role admin includes edit. */ -}}
{{- $verbs := dict "view" (list "get" "list" "watch") "edit" (list "create" "update" "patch" "delete" "deletecollection") }}
{{- range $role, $allowed := $verbs }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "quorate.clusterName" $ }}-{{ $role }}
  labels:
    {{- include "quorate.labels" $ | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-{{ $role }}: "true"
  {{- with $.Values.commonAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
rules:
- apiGroups: [quorate.dev]
  resources: [{{ include "quorate.resources" $ }}]
  verbs: {{ toJson $allowed }}
{{- if eq $role "edit" }}
- apiGroups: [quorate.dev]
  resources: [consistentclusters/scale]
  verbs: [get, update, patch]
{{- end }}
{{- end }}
{{- end }}
