{{- if .Values.server.enabled }}
# Headless Service for node discovery. Nodes must be reachable before they are ready and while they shut down.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "piko.name" . }}
  {{- include "piko.namespace" $ }}
  labels:
    {{- include "piko.selector" . | nindent 4 }}
    {{- include "piko.common" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "piko.selector" . | nindent 4 }}
  ports:
    - {name: gossip-tcp, port: 8003, targetPort: gossip-tcp, protocol: TCP}
    - {name: gossip-udp, port: 8003, targetPort: gossip-udp, protocol: UDP}
    - {name: peer, port: 8004, targetPort: peer, protocol: TCP}
---
# For the first join. Unlike the pods' addresses, its own is never outdated in a DNS cache.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "piko.name" . }}-join
  {{- include "piko.namespace" $ }}
  labels:
    {{- include "piko.selector" . | nindent 4 }}
    {{- include "piko.common" . | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "piko.selector" . | nindent 4 }}
  ports:
    - {name: gossip-tcp, port: 8003, targetPort: gossip-tcp, protocol: TCP}
---
{{- $public := (include "piko.publicPorts" . | fromYaml).ports }}
{{- range $isShared := list false true }}
{{- $ports := list }}
{{- range $public }}{{ if eq (.isShared | default false) $isShared }}{{ $ports = append $ports . }}{{ end }}{{ end }}
{{- if or $ports (not $isShared) }}
{{- if $isShared }}
# UDP ports whose numbers the public Service has for TCP. Client-side apply merges a list of ports by number alone.
{{- else }}
# For clients and agents: the backend of an Ingress, a Gateway or a load balancer.
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "piko.name" $ }}-public{{ if $isShared }}-udp{{ end }}
  {{- include "piko.namespace" $ }}
  labels:
    {{- include "piko.selector" $ | nindent 4 }}
    {{- include "piko.common" $ | nindent 4 }}
  {{- with $.Values.server.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $.Values.server.service.type }}
  {{- with $.Values.server.service.externalTrafficPolicy }}
  {{- if not (has $.Values.server.service.type (list "LoadBalancer" "NodePort")) }}
  {{- fail "server.service.externalTrafficPolicy requires server.service.type LoadBalancer or NodePort" }}
  {{- end }}
  {{- if not (has . (list "Cluster" "Local")) }}{{ fail "server.service.externalTrafficPolicy must be Cluster or Local" }}{{ end }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  selector:
    {{- include "piko.selector" $ | nindent 4 }}
  ports:
    {{- if not $isShared }}
    - {name: proxy, port: {{ $.Values.server.service.proxyPort | default 8000 }}, targetPort: proxy, protocol: TCP}
    - {name: upstream, port: 8001, targetPort: upstream, protocol: TCP}
    {{- end }}
    {{- range $ports }}
    - {name: {{ .name }}, port: {{ .servicePort }}, targetPort: {{ .port }}, protocol: {{ .protocol }}}
    {{- end }}
---
{{- end }}
{{- end }}
# For operators, and for Prometheus, which scrapes each pod behind it.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "piko.name" . }}-admin
  {{- include "piko.namespace" $ }}
  labels:
    app.kubernetes.io/component: admin
    {{- include "piko.selector" . | nindent 4 }}
    {{- include "piko.common" . | nindent 4 }}
spec:
  selector:
    {{- include "piko.selector" . | nindent 4 }}
  ports:
    - {name: admin, port: 8002, targetPort: admin, protocol: TCP}
{{- end }}
