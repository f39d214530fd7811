# DNS names for traffic between pods. They are published before the pods are ready; otherwise no pod could become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "odgm.fullname" . }}-nodes
  labels: {{- include "odgm.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "odgm.selectorLabels" . | nindent 4 }}
  ports:
    - { name: tcp-client, port: {{ .Values.ports.client }}, targetPort: {{ .Values.ports.client }}, protocol: TCP }
    - { name: tcp-cluster, port: {{ .Values.ports.cluster }}, targetPort: {{ .Values.ports.cluster }}, protocol: TCP }
---
# For clients: any ready node serves all keys.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "odgm.fullname" . }}
  labels:
    {{- include "odgm.labels" . | nindent 4 }}
    app.kubernetes.io/component: client
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "odgm.selectorLabels" . | nindent 4 }}
  ports:
    {{- include "odgm.clientPorts" . | nindent 4 }}
    - { name: http, port: {{ .Values.ports.http }}, targetPort: http }
