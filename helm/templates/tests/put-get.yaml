{{- /* The node creates the collection `default` if no collections are configured. */}}
{{- $collections := default (list (dict "name" "default")) .Values.config.collections }}
{{- $object := printf "%s/helm-test" (first $collections).name }}
# `helm test`: an acknowledged put is read back, through the client service.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "odgm.fullname" . }}-put-get
  labels: {{- include "odgm.clientLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- include "odgm.jobPod" . | nindent 2 }}
  automountServiceAccountToken: false
  initContainers:
    - name: put
      {{- include "odgm.clientContainer" . | nindent 6 }}
      args: [put, {{ $object }}, {{ .Release.Revision | quote }}, --connect, {{ include "odgm.clientEndpoint" . }}]
  containers:
    - name: get
      {{- include "odgm.clientContainer" . | nindent 6 }}
      args: [get, {{ $object }}, --connect, {{ include "odgm.clientEndpoint" . }}]
  {{- if .Values.access.enabled }}
  volumes: {{- include "odgm.loginVolumes" . | nindent 4 }}
  {{- end }}
