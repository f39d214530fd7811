{{- with .Values.ports }}
{{- if lt (list (int .client) (int .cluster) (int .http) | uniq | len) 3 }}{{ fail "ports: client, cluster and http must be different" }}{{ end }}
{{- end }}
{{- include "odgm.checkSecrets" . }}
# An invalid configuration aborts an install, upgrade or rollback before it reaches any pod. The Job's log shows the error.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "odgm.jobName" (list . "config-check") }}
  labels: {{- include "odgm.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  {{- include "odgm.jobExpiry" . | nindent 2 }}
  template:
    metadata:
      annotations:
        odgm-config: {{ include "odgm.config" . | quote }}
    spec:
      {{- include "odgm.jobPod" . | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: config-check
          {{- include "odgm.jobContainer" . | nindent 10 }}
          args: [config, check, --config, /etc/odgm/odgm.yaml]
          env:
            - { name: ODGM_NODE__NAME, value: {{ include "odgm.fullname" . }}-0 }
            - { name: ODGM_CLUSTER__EXPECTED_NODES, value: {{ .Values.replicaCount | quote }} }
            {{- include "odgm.environment" . | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/odgm, readOnly: true }
      volumes:
        - {{- include "odgm.configVolume" . | nindent 10 }}
