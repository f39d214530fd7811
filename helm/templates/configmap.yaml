apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "odgm.fullname" . }}
  labels: {{- include "odgm.labels" . | nindent 4 }}
data:
  # How many nodes the cluster begins with. Later it tells the next upgrade whether that is a scale-down.
  expectedNodes: {{ .Values.replicaCount | quote }}
  # Pods of chart 0.1.0 read it here while they are replaced.
  odgm.yaml: |
    {{- include "odgm.config" . | nindent 4 }}
