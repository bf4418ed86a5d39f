{{- if and .Values.server.enabled (not .Values.clusterSecret.existingSecret) }}
{{- $name := include "piko.clusterSecret" . }}
{{- $there := lookup "v1" "Secret" .Release.Namespace $name }}
# Generated once and kept across upgrades, because nodes with different secrets form separate clusters.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "piko.namespace" $ }}
  labels:
    {{- include "piko.selector" . | nindent 4 }}
    {{- include "piko.common" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
type: Opaque
data:
  {{ .Values.clusterSecret.key }}: {{ if $there }}{{ index $there.data .Values.clusterSecret.key }}{{ else }}{{ randAlphaNum 48 | b64enc }}{{ end }}
{{- end }}
