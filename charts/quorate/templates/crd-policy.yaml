{{- include "quorate.checkValues" . -}}
{{- /*
The API server erases fields that a CRD no longer declares. `helm rollback` applies the CRDs of the older chart and runs only
that chart's hooks, so the protection has to be an object that outlives this revision.
*/ -}}
{{- define "quorate.crdPolicyMetadata" -}}
name: quorate-crd-downgrade
labels: {{- include "quorate.labels" . | nindent 2 }}
annotations: {{- toYaml (merge (dict "helm.sh/resource-policy" "keep") (.Values.commonAnnotations | default dict)) | nindent 2 }}
{{- end }}

{{- /* CEL for the release of a CRD as a comparable number. The CRD of 0.1 has no annotation. */ -}}
{{- define "quorate.crdRelease" -}}
[({{ . }}.metadata.?annotations['quorate.dev/release'].orValue('') + '.0.0.0').findAll('[0-9]+', 3)]
.map(n, int(n[0]) * 1000000 + int(n[1]) * 1000 + int(n[2]))[0]
{{- end }}

{{- define "quorate.crdDowngradeMatch" -}}
failurePolicy: Fail
matchConstraints:
  resourceRules:
    - apiGroups: [apiextensions.k8s.io]
      apiVersions: [v1]
      resources: [customresourcedefinitions]
      resourceNames:
        {{- range include "quorate.resources" . | splitList ", " }}
        - {{ . }}.quorate.dev
        {{- end }}
      operations: [UPDATE]
matchConditions:
  # Applying an older file can leave the annotation in place, so a missing spec field also counts.
  - name: downgrade
    expression: >-
      {{- include "quorate.crdRelease" "object" | nindent 6 }} <
      {{- include "quorate.crdRelease" "oldObject" | nindent 6 }} ||
      dyn(oldObject).spec.versions.exists(before, dyn(object).spec.versions.exists(after, after.name == before.name &&
      before.schema.openAPIV3Schema.properties.spec.properties.exists(field,
      !(field in after.schema.openAPIV3Schema.properties.spec.properties))))
{{- end }}

{{- if and .Values.installCRDs .Values.preventCRDDowngrade }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{- include "quorate.crdPolicyMetadata" . | nindent 2 }}
spec:
  {{- include "quorate.crdDowngradeMatch" . | nindent 2 }}
  validations:
    - expression: "false"
      message: >-
        replacing this CRD with an older one would erase fields from existing resources. An older operator works with the
        installed CRD: use helm upgrade with the older chart and --set installCRDs=false
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{- include "quorate.crdPolicyMetadata" . | nindent 2 }}
spec:
  policyName: quorate-crd-downgrade
  validationActions: [Deny]
{{- if .Capabilities.APIVersions.Has "admissionregistration.k8s.io/v1/MutatingAdmissionPolicy" }}
---
# Keeps the installed schema instead of denying the request, so that a rollback succeeds.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {{- include "quorate.crdPolicyMetadata" . | nindent 2 }}
spec:
  {{- include "quorate.crdDowngradeMatch" . | nindent 2 }}
  reinvocationPolicy: Never
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          [JSONPatch{op: 'replace', path: '/spec', value: oldObject.spec},
          JSONPatch{op: 'add', path: '/metadata/annotations', value: oldObject.metadata.annotations}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {{- include "quorate.crdPolicyMetadata" . | nindent 2 }}
spec:
  policyName: quorate-crd-downgrade
{{- end }}
{{- end }}
