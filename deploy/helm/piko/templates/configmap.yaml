{{- if .Values.server.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "piko.name" . }}
  {{- include "piko.namespace" $ }}
  labels:
    {{- include "piko.selector" . | nindent 4 }}
    {{- include "piko.common" . | nindent 4 }}
data:
  server.yaml: |
    {{- include "piko.serverConfig" . | nindent 4 }}
{{- end }}
{{- if .Values.agent.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "piko.name" . }}-agent
  {{- include "piko.namespace" $ }}
  labels:
    {{- include "piko.agentSelector" . | nindent 4 }}
    {{- include "piko.common" . | nindent 4 }}
data:
  agent.yaml: |
    {{- include "piko.agentConfig" . | nindent 4 }}
{{- end }}
