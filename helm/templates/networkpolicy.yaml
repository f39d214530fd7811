{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "odgm.fullname" . }}
  labels: {{- include "odgm.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "odgm.selectorLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Traffic between nodes.
    - from:
        - podSelector:
            matchLabels: {{- include "odgm.selectorLabels" . | nindent 14 }}
      ports:
        - { port: {{ .Values.ports.cluster }} }
        - { port: {{ .Values.ports.client }} }
        {{- if .Values.access.enabled }}
        # Nodes of the previous version use QUIC.
        - { port: {{ .Values.ports.cluster }}, protocol: UDP }
        - { port: {{ .Values.ports.client }}, protocol: UDP }
        {{- end }}
    # The chart's own Jobs and tests, and the allowed clients.
    - from:
        - podSelector:
            matchLabels: {{- include "odgm.clientLabels" . | nindent 14 }}
        {{- with .Values.networkPolicy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - { port: {{ .Values.ports.client }} }
        {{- if include "odgm.usesQuic" . }}
        - { port: {{ .Values.ports.client }}, protocol: UDP }
        {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - port: http
    {{- end }}
{{- end }}
