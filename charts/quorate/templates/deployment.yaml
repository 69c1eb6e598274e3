{{- include "quorate.checkValues" . -}}
{{- if lt (int64 .Values.authorityLifetime) (int64 .Values.certificateLifetime) }}
{{- fail (printf "authorityLifetime is %d, shorter than the certificateLifetime of %d: a CA must last at least as long as the certificates that it signs" (int64 .Values.authorityLifetime) (int64 .Values.certificateLifetime)) }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "quorate.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "quorate.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  {{- with .Values.updateStrategy }}
  strategy: {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- toYaml (merge (include "quorate.labels" . | fromYaml) .Values.podLabels) | nindent 8 }}
      {{- with merge (deepCopy .Values.podAnnotations) .Values.commonAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "quorate.serviceAccountName" . }}
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      securityContext: {{- include "quorate.podSecurityContext" . | nindent 8 }}
      containers:
        - name: operator
          image: {{ include "quorate.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [quorate-operator]
          args: {{- toYaml (concat (list "run") .Values.additionalArgs) | nindent 12 }}
          env:
            # Uses one allocator arena for all threads, and returns free memory to the system within a second.
            - name: _RJEM_MALLOC_CONF
              value: narenas:1,dirty_decay_ms:1000,muzzy_decay_ms:0
            - name: QUORATE_IDENTITY
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: QUORATE_LEASE_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: QUORATE_LEASE_NAME
              value: {{ include "quorate.name" . }}
            {{- with .Values.watchNamespace }}
            - name: QUORATE_NAMESPACE
              value: {{ . | quote }}
            {{- end }}
            - name: QUORATE_CONCURRENCY
              value: {{ .Values.concurrency | quote }}
            - name: QUORATE_CERTIFICATE_LIFETIME
              value: {{ .Values.certificateLifetime | int64 | quote }}
            - name: QUORATE_AUTHORITY_LIFETIME
              value: {{ .Values.authorityLifetime | int64 | quote }}
            # Members of new clusters run this image too, unless their spec names another.
            - name: QUORATE_IMAGE
              value: {{ include "quorate.image" . | quote }}
            - name: QUORATE_LOG
              value: {{ .Values.log | quote }}
            {{- if eq .Values.logFormat "json" }}
            - name: QUORATE_LOG_JSON
              value: "true"
            {{- end }}
            {{- with .Values.additionalEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: metrics
              containerPort: 8080
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
          {{- with .Values.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- toYaml . | nindent 8 }}
      {{- end }}
