{{- if .Values.server.enabled }}
{{- if .Values.server.podDisruptionBudget.enabled }}
# Limits how many Piko nodes are evicted at once.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "piko.name" . }}
  {{- include "piko.namespace" $ }}
  labels:
    {{- include "piko.selector" . | nindent 4 }}
    {{- include "piko.common" . | nindent 4 }}
spec:
  maxUnavailable: {{ .Values.server.podDisruptionBudget.maxUnavailable }}
  selector:
    matchLabels:
      {{- include "piko.selector" . | nindent 6 }}
---
{{- end }}
{{- if .Values.server.networkPolicy.enabled }}
# Restricts the gossip and peer ports to the nodes. The other ports stay open, because an Ingress, a Gateway and
# Prometheus run in other namespaces.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "piko.name" . }}
  {{- include "piko.namespace" $ }}
  labels:
    {{- include "piko.selector" . | nindent 4 }}
    {{- include "piko.common" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "piko.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "piko.selector" . | nindent 14 }}
      ports:
        - {port: gossip-tcp, protocol: TCP}
        - {port: gossip-udp, protocol: UDP}
        - {port: peer, protocol: TCP}
    - ports:
        - {port: proxy, protocol: TCP}
        - {port: upstream, protocol: TCP}
        - {port: admin, protocol: TCP}
        {{- range (include "piko.publicPorts" . | fromYaml).ports }}
        - {port: {{ .port }}, protocol: {{ .protocol }}}
        {{- end }}
---
{{- end }}
{{- with .Values.server.autoscaling }}
{{- if .enabled }}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ include "piko.name" $ }}
  {{- include "piko.namespace" $ }}
  labels:
    {{- include "piko.selector" $ | nindent 4 }}
    {{- include "piko.common" $ | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ include "piko.name" $ }}}
  minReplicas: {{ .minReplicas }}
  maxReplicas: {{ .maxReplicas }}
  metrics:
    - type: Resource
      resource: {name: cpu, target: {type: Utilization, averageUtilization: {{ .targetCPUUtilizationPercentage }}}}
  behavior:
    # Removing a node moves its agents, so scale down one node at a time.
    scaleDown:
      stabilizationWindowSeconds: 600
      policies: [{type: Pods, value: 1, periodSeconds: 120}]
---
{{- end }}
{{- end }}
{{- with .Values.server.serviceMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "piko.name" $ }}
  {{- include "piko.namespace" $ }}
  labels:
    {{- include "piko.selector" $ | nindent 4 }}
    {{- include "piko.common" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # job="piko": the alerts and dashboards expect it.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      app.kubernetes.io/component: admin
      {{- include "piko.selector" $ | nindent 6 }}
  endpoints:
    - port: admin
      interval: {{ .interval }}
      # The operator adds a target label `endpoint`, which would otherwise rename Piko's to `exported_endpoint`.
      honorLabels: true
      {{- if ne $.Values.server.probes.scheme "HTTP" }}
      scheme: {{ lower $.Values.server.probes.scheme }}
      {{- end }}
      {{- with .authorization }}
      authorization:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
{{- with .Values.server.prometheusRule }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "piko.name" $ }}
  {{- include "piko.namespace" $ }}
  labels:
    {{- include "piko.selector" $ | nindent 4 }}
    {{- include "piko.common" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $.Files.Get "files/alerts.yaml" | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
