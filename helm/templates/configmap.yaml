apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "odgm.fullname" . }}
  labels: {{- include "odgm.labels" . | nindent 4 }}
data:
  # The initial number of nodes. The next upgrade also uses it to detect a scale-down.
  expectedNodes: {{ .Values.replicaCount | quote }}
  # Pods of chart 0.1.0 read this entry while they are being replaced.
  odgm.yaml: |
    {{- include "odgm.config" . | nindent 4 }}
