{{- $name := include "odgm.fullname" . }}
# Before an upgrade or a rollback: rejects an unsafe change, and removes the nodes whose pods will be deleted. It inspects
# the running release, not the rendered manifests. The Job's log shows why a change was rejected.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "odgm.jobName" (list . "prepare") }}
  labels: {{- include "odgm.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  {{- include "odgm.jobExpiry" . | nindent 2 }}
  template:
    metadata:
      labels: {{- include "odgm.clientLabels" . | nindent 8 }}
    spec:
      {{- include "odgm.jobPod" . | nindent 6 }}
      {{- include "odgm.jobAccount" . | nindent 6 }}
      containers:
        - name: prepare
          {{- include "odgm.clientContainer" . | nindent 10 }}
          args:
            - kubernetes
            - prepare
            - {{ $name }}
            - --replicas={{ .Values.replicaCount }}
            - --timeout=30s
            {{- if .Values.access.enabled }}
            - --access
            - {{ printf "--service-ports=%s" (include "odgm.clientPorts" . | fromYamlArray | toJson) | quote }}
            # Pods of the previous chart listen only on QUIC.
            - --connect=tls/{{ $name }}:{{ .Values.ports.client }},quic/{{ $name }}:{{ .Values.ports.client }}
            {{- else }}
            - --connect=tcp/{{ $name }}:{{ .Values.ports.client }}
            {{- end }}
      {{- if .Values.access.enabled }}
      # Optional: Argo CD also runs this Job before the first sync, when cert-manager has not issued a certificate yet.
      volumes: {{- include "odgm.loginVolumes" . | replace "defaultMode" "optional: true, defaultMode" | nindent 8 }}
      {{- end }}
