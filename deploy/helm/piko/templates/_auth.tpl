{{/* The ports that authenticate their clients, according to server.config and server.env, as a YAML map. */}}
{{- define "piko.authenticatedPorts" -}}
{{- $keys := list "auth.hmac_secret_key" "auth.rsa_public_key" "auth.ecdsa_public_key" "auth.jwks.endpoint" "tls.client_cas" }}
{{- $variables := list }}
{{- range .Values.server.env }}{{ if or .value .valueFrom }}{{ $variables = append $variables .name }}{{ end }}{{ end }}
{{- $found := dict }}
{{- range $port := list "proxy" "upstream" "admin" }}
{{- $section := get $.Values.server.config $port | default dict }}
{{- if and (eq $port "upstream") $section.tenants }}{{ $_ := set $found $port true }}{{ end }}
{{- range $key := $keys }}
{{- $value := $section }}
{{- range splitList "." $key }}{{ $value = get ($value | default dict) . }}{{ end }}
{{- if or $value (has (printf "PIKO_%s_%s" $port $key | replace "." "_" | upper) $variables) }}{{ $_ := set $found $port true }}{{ end }}
{{- end }}
{{- end }}
{{- toYaml $found }}
{{- end }}
