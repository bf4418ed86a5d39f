{{/* `piko` for a release of that name, `RELEASE-piko` for others. */}}
{{- define "piko.name" -}}
{{- ternary .Release.Name (printf "%s-piko" .Release.Name) (contains "piko" .Release.Name) | trunc 50 | trimSuffix "-" }}
{{- end }}

{{/* For `helm template --namespace`. Without that flag, the output suits any namespace. */}}
{{- define "piko.namespace" -}}
{{- if ne .Release.Namespace "default" }}
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
{{- end }}

{{- define "piko.selector" -}}
app.kubernetes.io/name: piko
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "piko.agentSelector" -}}
app.kubernetes.io/name: piko-agent
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "piko.common" -}}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "piko.image" -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion }}
{{- /* Helm reads 20261227 as a float, which prints as 2.0261227e+07. */}}
{{- .Values.image.repository }}:{{ kindIs "float64" $tag | ternary (toJson $tag) $tag }}
{{- end }}

{{- define "piko.clusterSecret" -}}
{{ .Values.clusterSecret.existingSecret | default (printf "%s-cluster" (include "piko.name" .)) }}
{{- end }}

{{/* The nodes' configuration: the chart's, then the owner's over it. */}}
{{- define "piko.serverConfig" -}}
{{- range $key, $value := dict "shutdown_delay" "shutdownDelaySeconds" "grace_period" "gracePeriodSeconds" }}
{{- if hasKey $.Values.server.config $key }}{{ fail (printf "server.config.%s: set server.%s instead, so that Kubernetes waits as long" $key $value) }}{{ end }}
{{- end }}
{{- $env := dict }}
{{- range .Values.server.env }}{{ $_ := set $env .name (.value | default "") }}{{ end }}
{{- $cluster := dict "join" (list (include "piko.name" .)) "abort_if_join_fails" true
      "secret_file" "/secrets/cluster" "gossip" (dict "advertise_addr" "${POD_IP}") "peer" (dict "advertise_addr" "${POD_IP}") }}
{{- $given := .Values.server.config.cluster | default dict }}
{{- /* A new pod with the same ID replaces the entry of one that was killed, which would stay unreachable for an hour. */}}
{{- if not (or (hasKey $given "node_id_prefix") (hasKey $env "PIKO_CLUSTER_NODE_ID_PREFIX")) }}
{{- $_ := set $cluster "node_id" "${POD_NAME}" }}
{{- end }}
{{- /* Another join list may name nodes outside this release, which its Service does not lead to. */}}
{{- if not (or (hasKey $given "join") (hasKey $env "PIKO_CLUSTER_JOIN")) }}
{{- $_ := set $cluster "join_balancer" (printf "%s-join" (include "piko.name" .)) }}
{{- end }}
{{- $hosts := list "*.svc" (printf "%s-admin.${POD_NAMESPACE}" (include "piko.name" .)) }}
{{- $config := dict "cluster" $cluster "admin" (dict "allowed_hosts" $hosts "open_probes" true) "shutdown_delay" (printf "%ds" (int .Values.server.shutdownDelaySeconds))
      "grace_period" (printf "%ds" (int .Values.server.gracePeriodSeconds)) "data_dir" "/var/lib/piko" }}
{{- range $port, $secret := .Values.server.tls }}
{{- if $secret }}
{{- $_ := set $config $port (dict "tls" (dict "cert" (printf "/tls/%s/tls.crt" $port) "key" (printf "/tls/%s/tls.key" $port))) }}
{{- end }}
{{- end }}
{{- $config = mergeOverwrite $config (deepCopy .Values.server.config) }}
{{- $proxy := $config.proxy | default dict }}
{{- /* Redirects and the URLs that agents print need the Service's port, which a node cannot see. */}}
{{- $servicePort := int (.Values.server.service.proxyPort | default 8000) }}
{{- $isMapped := ne $servicePort (int (include "piko.ports" . | fromYaml).proxy) }}
{{- if and $proxy.redirect_bind_addr $isMapped (not $proxy.public_url) (not (hasKey $env "PIKO_PROXY_PUBLIC_URL")) }}
{{- if not $proxy.domains }}
{{- fail "server.config.proxy.redirect_bind_addr: set proxy.public_url or proxy.domains, so that redirects lead to server.service.proxyPort" }}
{{- end }}
{{- $domain := ternary $proxy.domains (list $proxy.domains) (kindIs "slice" $proxy.domains) | first | trimPrefix "*" | trimPrefix "." }}
{{- $_ := set $proxy "public_url" (printf "https://*.%s:%d" $domain $servicePort | trimSuffix ":443") }}
{{- end }}
{{- if .Values.server.proxyProtocol }}
{{- if not (or $proxy.trusted_proxies (hasKey $env "PIKO_PROXY_TRUSTED_PROXIES")) }}
{{- fail "server.proxyProtocol: set server.config.proxy.trusted_proxies to the addresses that the load balancer connects from" }}
{{- end }}
{{- $_ := set $proxy "proxy_protocol" true }}
{{- $_ := set $config "upstream" (set ($config.upstream | default dict) "proxy_protocol" true) }}
{{- end }}
{{- /*
A node trusts private addresses by default. In Kubernetes that is every pod and, after source NAT, every external client.
The PROXY protocol is the exception: it needs a non-empty list, and the load balancer's header replaces the source address.
*/}}
{{- $proxyProtocol := or $proxy.proxy_protocol (ne (toString (dig "PIKO_PROXY_PROXY_PROTOCOL" "false" $env)) "false") }}
{{- if and (kindIs "invalid" $proxy.trusted_proxies) (not $proxyProtocol) }}{{ $_ := set $proxy "trusted_proxies" list }}{{ end }}
{{- with $proxy }}{{ $_ := set $config "proxy" . }}{{ end }}
{{- toYaml $config }}
{{- end }}

{{/* The agent's discovery.kubernetes as YAML, or nothing. The values are absent after `--reuse-values` from an earlier chart. */}}
{{- define "piko.discovery" -}}
{{- $given := .Values.agent.discovery | default dict }}
{{- if and .Values.agent.enabled $given.enabled }}
{{- toYaml (dict "class" ($given.class | default "piko") "namespaces" ($given.namespaces | default list) "address" ($given.address | default "")) }}
{{- end }}
{{- end }}

{{- define "piko.agentConfig" -}}
{{- if dig "discovery" "kubernetes" "" .Values.agent.config }}{{ fail "agent.config.discovery.kubernetes: set agent.discovery instead, so that the agent gets access" }}{{ end }}
{{- if hasKey .Values.agent.config "grace_period" }}{{ fail "agent.config.grace_period: set agent.gracePeriodSeconds instead, so that Kubernetes waits as long" }}{{ end }}
{{- $cert := dig "upstream" "tls" "cert" "" (fromYaml (include "piko.serverConfig" .)) }}
{{- $url := printf "%s://%s-public:8001" (ternary "https" "http" (not (empty $cert))) (include "piko.name" .) }}
{{- /* An agent that gave up would enter CrashLoopBackOff, and connect minutes after the nodes are back. */}}
{{- $connect := dict "url" (.Values.agent.url | default $url) "timeout" "8760h" }}
{{- if .Values.agent.tokenSecret.name }}{{ $_ := set $connect "token_file" "/secrets/token" }}{{ end }}
{{- $config := dict "connect" $connect "listeners" .Values.agent.listeners
      "server" (dict "enabled" true "bind_addr" ":5000") "grace_period" (printf "%ds" (int .Values.agent.gracePeriodSeconds)) }}
{{- with include "piko.discovery" . | fromYaml }}{{ $_ := set $config "discovery" (dict "kubernetes" .) }}{{ end }}
{{- toYaml (mergeOverwrite $config (deepCopy .Values.agent.config)) }}
{{- end }}

{{/*
The current number of pods, because Kubernetes resets `replicas` to 1 when an upgrade removes the field. Empty once server-side
apply no longer owns it, so that a rollback does not conflict with the autoscaler.
*/}}
{{- define "piko.autoscaledReplicas" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "piko.name" .) }}
{{- $replicas := .spec.replicas }}
{{- range .metadata.managedFields }}
{{- $spec := get (.fieldsV1 | default dict) "f:spec" | default dict }}
{{- if and (eq .operation "Apply") (hasKey $spec "f:selector") (not (hasKey $spec "f:replicas")) }}{{ $replicas = "" }}{{ end }}
{{- end }}
{{- $replicas }}
{{- end }}
{{- end }}

{{- define "piko.podSecurity" -}}
runAsNonRoot: true
{{- /* The key is absent after `helm upgrade --reuse-values` from an earlier chart. */}}
{{- with hasKey .Values "userId" | ternary .Values.userId 65534 }}
runAsUser: {{ int . }}
runAsGroup: {{ int . }}
fsGroup: {{ int . }}
{{- end }}
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "piko.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}

{{- define "piko.placing" -}}
{{- with .nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .affinity }}
affinity:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- end }}
