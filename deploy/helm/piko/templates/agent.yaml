{{- if .Values.agent.enabled }}
{{- $agent := .Values.agent }}
{{- $discovery := include "piko.discovery" . }}
{{- if not (or $agent.listeners $discovery) }}{{ fail "agent.listeners is empty: an agent without listeners or agent.discovery has nothing to do" }}{{ end }}
{{- if not (or $agent.url .Values.server.enabled) }}{{ fail "agent.url is empty, and this release has no nodes (server.enabled: false)" }}{{ end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "piko.name" . }}-agent
  {{- include "piko.namespace" $ }}
  labels:
    {{- include "piko.agentSelector" . | nindent 4 }}
    {{- include "piko.common" . | nindent 4 }}
spec:
  # Each pod adds an upstream to its endpoints.
  replicas: {{ $agent.replicas }}
  selector:
    matchLabels:
      {{- include "piko.agentSelector" . | nindent 6 }}
  # Start the new agent before stopping the old one.
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  template:
    metadata:
      labels:
        {{- include "piko.agentSelector" . | nindent 8 }}
      annotations:
        checksum/config: {{ include "piko.agentConfig" . | sha256sum }}
        {{- with $agent.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      terminationGracePeriodSeconds: {{ add $agent.gracePeriodSeconds 15 }}
      {{- if $discovery }}
      serviceAccountName: {{ include "piko.name" . }}-agent
      {{- end }}
      automountServiceAccountToken: {{ not (empty $discovery) }}
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        {{- include "piko.podSecurity" . | nindent 8 }}
      {{- with include "piko.placing" $agent }}
      {{- . | nindent 6 }}
      {{- end }}
      containers:
        - name: agent
          image: {{ include "piko.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [agent, --config.path, /config/agent.yaml, --config.expand-env]
          {{- with $agent.env }}
          env:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: metrics, containerPort: 5000, protocol: TCP}
          # A rollout waits until the new agent has a tunnel.
          readinessProbe:
            httpGet: {path: /ready, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /health, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
          resources:
            {{- toYaml $agent.resources | nindent 12 }}
          securityContext:
            {{- include "piko.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
            {{- if $agent.tokenSecret.name }}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            {{- end }}
            {{- with $agent.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ include "piko.name" . }}-agent}
        {{- if $agent.tokenSecret.name }}
        - name: secrets
          secret:
            secretName: {{ $agent.tokenSecret.name }}
            defaultMode: 0440
            items:
              - {key: {{ $agent.tokenSecret.key }}, path: token}
        {{- end }}
        {{- with $agent.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
