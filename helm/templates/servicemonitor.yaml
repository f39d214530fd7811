{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "odgm.fullname" . }}
  labels:
    {{- include "odgm.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "odgm.selectorLabels" . | nindent 6 }}
      app.kubernetes.io/component: client
  endpoints:
    - port: http
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      {{- with (.Values.httpTls).secret }}
      scheme: https
      tlsConfig:
        ca: { secret: { name: {{ . | quote }}, key: ca.crt } }
        serverName: {{ $.Values.httpTls.serverName | default (include "odgm.fullname" $) | quote }}
      {{- end }}
      {{- with .Values.httpToken }}
      {{- if .name }}
      authorization: { credentials: { name: {{ .name | quote }}, key: {{ .key | quote }} } }
      {{- end }}
      {{- end }}
{{- end }}
