{{- if .Values.access.enabled }}
{{- $name := include "odgm.fullname" . }}
{{- $domain := printf "%s.svc.%s" .Release.Namespace .Values.clusterDomain }}
{{- $service := list $name (printf "%s.%s" $name .Release.Namespace) (printf "%s.%s" $name $domain) }}
{{- /* `localhost` is for `kubectl port-forward`. */}}
{{- $names := concat $service (list (printf "*.%s-nodes.%s" $name $domain) "localhost") .Values.access.tls.names }}
{{- $issues := not (or .Values.access.tls.secret .Values.access.tls.issuer) }}
{{- if include "odgm.usesApi" . }}
# Creates the password of `admin`, the cluster secret and the certificate, unless they exist. Nothing random is rendered.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "odgm.jobName" (list . "secrets") }}
  labels: {{- include "odgm.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  {{- include "odgm.jobExpiry" . | nindent 2 }}
  template:
    spec:
      {{- include "odgm.jobPod" . | nindent 6 }}
      {{- include "odgm.jobAccount" . | nindent 6 }}
      containers:
        - name: secrets
          {{- include "odgm.jobContainer" . | nindent 10 }}
          args:
            - kubernetes
            - secrets
            - {{ $name }}
            {{- range ternary (append $names "127.0.0.1") list $issues }}
            - {{ printf "--tls-name=%s" . | quote }}
            {{- end }}
{{- end }}
{{- /* Secrets that the previous chart rendered stay in the release as they are, so that Helm can roll back to it. */}}
{{- range $suffix := ternary (list "access" "tls") (list "access") $issues }}
{{- $found := lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s" $name $suffix) }}
{{- if eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $found) $.Release.Name }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-{{ $suffix }}
  labels: {{- include "odgm.labels" $ | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
type: {{ $found.type }}
data: {{- toYaml $found.data | nindent 2 }}
{{- end }}
{{- end }}
{{- if and .Values.access.tls.issuer (not .Values.access.tls.secret) }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-tls
  labels: {{- include "odgm.labels" . | nindent 4 }}
spec:
  secretName: {{ $name }}-tls
  issuerRef: {{- toYaml .Values.access.tls.issuer | nindent 4 }}
  dnsNames: {{- toYaml $names | nindent 4 }}
  usages: [server auth, client auth]
{{- end }}
{{- end }}
