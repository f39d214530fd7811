{{- /* `--reuse-values` omits these two sections, which then count as disabled. */ -}}
{{- $rule := .Values.prometheusRule | default dict }}
{{- $dashboard := .Values.grafanaDashboard | default dict }}
{{- if $rule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "odgm.fullname" . }}
  labels:
    {{- include "odgm.labels" . | nindent 4 }}
    {{- with $rule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- /* The operator names a job after its Service. */}}
  {{- $own := printf `job="%s", namespace="%s"` (include "odgm.fullname" .) .Release.Namespace }}
  {{- .Files.Get "monitoring/alerts.yaml" | replace `job=~".*odgm.*"` $own | fromYaml | toYaml | nindent 2 }}
{{- end }}
{{- if $dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "odgm.fullname" . }}-dashboard
  labels:
    {{- include "odgm.labels" . | nindent 4 }}
    {{- toYaml ($dashboard.labels | default (dict "grafana_dashboard" "1")) | nindent 4 }}
data:
  odgm.json: {{ .Files.Get "monitoring/dashboard.json" | quote }}
{{- end }}
