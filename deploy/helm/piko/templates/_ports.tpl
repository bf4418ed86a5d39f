{{/* The ports of the container, as YAML. The first three follow server.config. */}}
{{- define "piko.ports" -}}
{{- $config := .Values.server.config }}
{{- $cluster := $config.cluster | default dict }}
{{- $sections := dict "proxy" $config.proxy "upstream" $config.upstream "admin" $config.admin "gossip" $cluster.gossip "peer" $cluster.peer }}
{{- range $name, $port := dict "proxy" 8000 "upstream" 8001 "admin" 8002 "gossip" 8003 "peer" 8004 }}
{{- $addr := toString ((get $sections $name | default dict).bind_addr | default (printf ":%d" $port)) }}
{{- $found := atoi (last (splitList ":" $addr)) }}
{{- if and (ge $port 8003) (ne $found $port) }}
{{- fail (printf "server.config.cluster.%s.bind_addr: the chart needs port %d; remove the key" $name $port) }}
{{- else if or (lt $found 1) (regexMatch "^(127\\.|localhost:|\\[::1\\])" $addr) }}
{{- fail (printf "server.config.%s.bind_addr: Kubernetes cannot reach %s; write it like :%d, or remove the key" $name $addr $port) }}
{{- end }}
{{ $name }}: {{ $found }}
{{- end }}
{{- end }}

{{/*
The redirect port and the public ports of server.config, as YAML: `ports` lists {name, port, servicePort, protocol}, and
`isShared` for a UDP port whose number the Service also has for TCP.
Agents may request either protocol, so each port of proxy.ports.range appears once for each of service.rangeProtocols.
*/}}
{{- define "piko.publicPorts" -}}
{{- $proxy := .Values.server.config.proxy | default dict }}
{{- $service := .Values.server.service }}
{{- $found := dict }}
{{- range $name, $endpoint := $proxy.endpoints | default dict }}
{{- if ($endpoint | default dict).port }}
{{- $protocol := ternary "UDP" "TCP" (eq (toString $endpoint.udp) "true") }}
{{- $_ := set $found (printf "%s-%d" (lower $protocol) (int $endpoint.port)) (dict "port" (int $endpoint.port) "protocol" $protocol) }}
{{- end }}
{{- end }}
{{- with ($proxy.ports | default dict).range }}
{{- $bounds := splitList "-" (nospace (toString .)) }}
{{- $first := atoi (first $bounds) }}
{{- $last := atoi (last $bounds) }}
{{- if or (lt $first 1) (lt $last $first) (gt $last 65535) (gt (len $bounds) 2) }}
{{- fail "server.config.proxy.ports.range must be a range of ports, such as 15000-15019" }}
{{- end }}
{{- if ge (sub $last $first) 1000 }}
{{- fail "server.config.proxy.ports.range: a Service lists every port, so use at most 1000" }}
{{- end }}
{{- range $protocol := $service.rangeProtocols | default (list "TCP") }}
{{- if not (has $protocol (list "TCP" "UDP")) }}{{ fail "server.service.rangeProtocols may list TCP and UDP" }}{{ end }}
{{- range $port := untilStep $first (int (add1 $last)) 1 }}
{{- $_ := set $found (printf "%s-%d" (lower $protocol) $port) (dict "port" $port "protocol" $protocol) }}
{{- end }}
{{- end }}
{{- end }}
{{- $ports := list }}
{{- /* Ports of the container and of the Service that a public port must not expose or repeat. */}}
{{- $taken := list "tcp-8001" "udp-8003" (printf "tcp-%d" (int ($service.proxyPort | default 8000))) }}
{{- range include "piko.ports" . | fromYaml }}{{ $taken = append $taken (printf "tcp-%d" (int .)) }}{{ end }}
{{- with $proxy.redirect_bind_addr }}
{{- $port := atoi (last (splitList ":" (toString .))) }}
{{- if or (lt $port 1) (has (printf "tcp-%d" $port) $taken) }}
{{- fail "server.config.proxy.redirect_bind_addr must have a port of its own, such as :8080" }}
{{- end }}
{{- $servicePort := int ($service.redirectPort | default 80) }}
{{- $ports = append $ports (dict "name" "redirect" "port" $port "servicePort" $servicePort "protocol" "TCP") }}
{{- $taken = concat $taken (list (printf "tcp-%d" $port) (printf "tcp-%d" $servicePort)) }}
{{- end }}
{{- range $name, $one := $found }}
{{- if has $name $taken }}{{ fail (printf "server.config.proxy: the public port %s is one of the node's own ports; choose another" $name) }}{{ end }}
{{- $tcp := printf "tcp-%d" $one.port }}
{{- $isShared := and (eq $one.protocol "UDP") (or (hasKey $found $tcp) (has $tcp $taken)) }}
{{- $ports = append $ports (merge (dict "name" $name "servicePort" $one.port "isShared" $isShared) $one) }}
{{- end }}
{{- toYaml (dict "ports" $ports) }}
{{- end }}
