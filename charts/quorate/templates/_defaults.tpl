{{- /*
`helm upgrade --reuse-values` replaces values.yaml with that of the installed chart, so values added since are missing.
Each template that reads such a value includes this first. Helm also removes a value that is set to null, so the defaults of
0.1 are only filled in if logFormat, which 0.1 added, is missing.
*/ -}}
{{- define "quorate.fillDefaults" -}}
{{- if not (hasKey .Values "logFormat") -}}
{{- include "quorate.fillMissing" (list .Values (include "quorate.addedIn01" . | fromYaml)) -}}
{{- end -}}
{{- include "quorate.fillMissing" (list .Values (dict "preventCRDDowngrade" true)) -}}
{{- end }}

{{- /* Unlike merge, this keeps a value that is false or empty. */ -}}
{{- define "quorate.fillMissing" -}}
{{- $values := first . -}}
{{- range $key, $default := last . -}}
{{- if not (hasKey $values $key) -}}
{{- $_ := set $values $key $default -}}
{{- else if kindIs "map" $default -}}
{{- include "quorate.fillMissing" (list (get $values $key) $default) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{- define "quorate.addedIn01" -}}
logFormat: text
commonLabels: {}
commonAnnotations: {}
additionalArgs: []
podLabels: {}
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
  create: true
rbac:
  aggregateClusterRoles: true
{{- end }}
