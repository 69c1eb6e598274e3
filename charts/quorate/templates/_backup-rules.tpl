{{- /* The permissions of the backup controllers, in addition to those for pods, Secrets and NetworkPolicies. */ -}}
{{- define "quorate.backupRules" -}}
- apiGroups: [quorate.dev]
  resources: [consistentscheduledbackups]
  verbs: [get, list, watch]
- apiGroups: [quorate.dev]
  resources: [consistentbackups]
  verbs: [get, list, watch, create, delete]
- apiGroups: [quorate.dev]
  resources: [consistentbackups/status, consistentscheduledbackups/status]
  verbs: [patch]
- apiGroups: [batch]
  resources: [jobs]
  verbs: [get, create]
{{- end }}
