{{- /* Closes the operator's only port to all pods but Prometheus. No policy blocks the kubelet's probes, which come from the pod's node. */ -}}
{{- /* `helm upgrade --reuse-values` carries values that lack networkPolicy. */ -}}
{{- $policy := .Values.networkPolicy | default dict }}
{{- if dig "enabled" true $policy }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quorate.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "quorate.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 8080, protocol: TCP}
      from:
        {{- range $policy.monitoringFrom }}
        - {{ if .cidr }}{{ dict "ipBlock" . | toJson }}{{ else }}{{ toJson . }}{{ end }}
        {{- else }}
        - podSelector:
            matchLabels: {app.kubernetes.io/name: prometheus}
          {{- /* The chart cannot know the namespace of the Prometheus that reads its PodMonitor. */}}
          {{- if .Values.monitoring.operator.enabled }}
          namespaceSelector: {}
          {{- end }}
        {{- end }}
{{- end }}
