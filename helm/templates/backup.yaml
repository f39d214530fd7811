{{- with .Values.backup }}
{{- if .enabled }}
{{- if eq (empty .s3.location) (empty .claim) }}
{{- fail "backup.enabled requires either backup.s3.location or backup.claim" }}
{{- end }}
{{- $location := default "/backups/" .s3.location }}
{{- $backup := list "backup" $location "--keep" (toString .keep) }}
{{- range .encryptTo }}
{{- $backup = concat $backup (list "--encrypt-to" .) }}
{{- end }}
{{- $restore := list "restore" $location }}
{{- if .identitySecret }}
{{- $restore = concat $restore (list "--identity" "/etc/odgm-backup/identity") }}
{{- end }}
{{- range $name, $arguments := dict "backup" $backup "restore" $restore }}
{{- $identity := and (eq $name "restore") $.Values.backup.identitySecret }}
---
{{- if eq $name "restore" }}
# Never scheduled: a template for `kubectl create job --from`.
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  # The name of a CronJob has at most 52 characters.
  name: {{ include "odgm.fullname" $ | trunc 44 | trimSuffix "-" }}-{{ $name }}
  labels: {{- include "odgm.clientLabels" $ | nindent 4 }}
spec:
  schedule: {{ $.Values.backup.schedule | quote }}
  suspend: {{ or (eq $name "restore") $.Values.backup.suspend }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels: {{- include "odgm.clientLabels" $ | nindent 12 }}
        spec:
          {{- include "odgm.jobPod" $ | nindent 10 }}
          automountServiceAccountToken: false
          {{- with $.Values.backup.serviceAccountName }}
          serviceAccountName: {{ . | quote }}
          {{- end }}
          containers:
            - name: {{ $name }}
              {{- include "odgm.jobContainer" $ | nindent 14 }}
              args: {{ concat $arguments (list "--connect" (include "odgm.clientEndpoint" $ | trimAll `"`) "--timeout" "1m") | toJson }}
              {{- with $.Values.backup.s3.secret }}
              envFrom: [{ secretRef: { name: {{ . | quote }} } }]
              {{- end }}
              {{- if $.Values.access.enabled }}
              env: {{- include "odgm.login" $ | nindent 16 }}
              {{- end }}
              volumeMounts:
                - { name: tmp, mountPath: /tmp }
                {{- if $identity }}
                - { name: identity, mountPath: /etc/odgm-backup, readOnly: true }
                {{- end }}
                {{- if $.Values.backup.claim }}
                - { name: backups, mountPath: /backups }
                {{- end }}
                {{- if $.Values.access.enabled }}
                {{- include "odgm.loginMounts" $ | nindent 16 }}
                {{- end }}
          volumes:
            - { name: tmp, emptyDir: {} }
            {{- with $identity }}
            - { name: identity, secret: { secretName: {{ . | quote }}, defaultMode: 288 } }
            {{- end }}
            {{- with $.Values.backup.claim }}
            - { name: backups, persistentVolumeClaim: { claimName: {{ . | quote }} } }
            {{- end }}
            {{- if $.Values.access.enabled }}
            {{- include "odgm.loginVolumes" $ | nindent 12 }}
            {{- end }}
{{- end }}
{{- end }}
{{- end }}
