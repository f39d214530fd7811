{{- define "odgm.fullname" -}}
{{- /* `--reuse-values` omits values that are new in a chart. Helm evaluates this name first. */ -}}
{{- if not (and (hasKey .Values "access") (hasKey .Values "httpToken")) -}}
{{- fail "the values are those of an earlier chart: run helm upgrade with --reset-then-reuse-values in place of --reuse-values" -}}
{{- end -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- $full := ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) -}}
{{- $full = default $full .Values.fullnameOverride -}}
{{- /* Service names must begin with a letter. */ -}}
{{- ternary $full (printf "odgm-%s" $full) (regexMatch "^[a-z]" $full) | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{- define "odgm.selectorLabels" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "odgm.labels" -}}
{{ include "odgm.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "odgm.image" -}}
{{ .Values.image.repository }}:{{ default .Chart.AppVersion .Values.image.tag }}
{{- end -}}

{{- define "odgm.serviceAccountName" -}}
{{- default (ternary (include "odgm.fullname" .) "default" .Values.serviceAccount.create) .Values.serviceAccount.name -}}
{{- end -}}

{{/* The endpoints of the pods with lower ordinals, as a list that the node reads from its environment. It is the same for
all pods and replica counts, so that scaling does not restart existing pods. Argument: a list of the root
context, the port and the protocol. */}}
{{- define "odgm.endpoints" -}}
{{- $root := index . 0 -}}{{- $port := index . 1 -}}
{{- $name := include "odgm.fullname" $root -}}
{{- toJson (list (printf "%s/%s-{ordinal}.%s-nodes.%s.svc.%s:%d" (index . 2) $name $name $root.Release.Namespace $root.Values.clusterDomain (int $port))) -}}
{{- end -}}

{{/* The node's configuration file as a volume. It is stored in a pod annotation, not in a ConfigMap, so that a pod that is
restarted during an upgrade reads the configuration that it was created with. */}}
{{- define "odgm.configVolume" -}}
name: config
downwardAPI:
  items:
    - { path: odgm.yaml, fieldRef: { fieldPath: "metadata.annotations['odgm-config']" } }
{{- end -}}

{{/* Identifies the chart's client pods, so that a NetworkPolicy can admit them. */}}
{{- define "odgm.clientLabels" -}}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: tool
{{- end -}}

{{- define "odgm.clientEndpoint" -}}
{{ printf "%s/%s:%d" (include "odgm.protocol" .) (include "odgm.fullname" .) (int .Values.ports.client) | quote }}
{{- end -}}

{{/* The protocol that clients use to connect to the nodes. */}}
{{- define "odgm.protocol" -}}
{{- ternary "tls" "tcp" .Values.access.enabled -}}
{{- end -}}

{{/* Not empty when the client port accepts QUIC in addition to TLS. `--reuse-values` omits this value and the next one. */}}
{{- define "odgm.usesQuic" -}}
{{- if and .Values.access.enabled (dig "quic" true .Values.access) }}yes{{ end -}}
{{- end -}}

{{/* Not empty when the pods and Jobs may use the Kubernetes API. */}}
{{- define "odgm.usesApi" -}}
{{- if dig "create" true (default dict .Values.rbac) }}yes{{ end -}}
{{- end -}}

{{/* The client ports of a Service. The targets are numeric because pods that accept QUIC use the name for the UDP port. */}}
{{- define "odgm.clientPorts" -}}
{{- $port := .Values.ports.client -}}
{{- if include "odgm.usesQuic" . -}}
- { name: udp-client, port: {{ $port }}, targetPort: {{ $port }}, protocol: UDP }
{{ end -}}
- { name: tcp-client, port: {{ $port }}, targetPort: {{ $port }}, protocol: TCP }
{{- end -}}

{{/* The node's configuration: `config` plus the settings from `access`. It refers to files and contains no secrets. */}}
{{- define "odgm.config" -}}
{{- $config := deepCopy .Values.config -}}
{{- $_ := unset (default dict $config.cluster) "upgrade" -}}
{{- with .Values.access -}}
{{- if .enabled -}}
{{- $users := dict "admin" (dict "password_file" "/etc/odgm-access/admin" "roles" (list "admin")) -}}
{{- range $name, $roles := .users -}}
{{- $_ := set $users $name (dict "password_file" (printf "/etc/odgm-passwords/%s" $name) "roles" $roles) -}}
{{- end -}}
{{- $tls := dict "root_ca_certificate" "/etc/odgm-tls/ca.crt" "listen_certificate" "/etc/odgm-tls/tls.crt" "listen_private_key" "/etc/odgm-tls/tls.key" -}}
{{- if .certificates -}}
{{- $tls = merge $tls (dict "enable_mtls" true "connect_certificate" "/etc/odgm-tls/tls.crt" "connect_private_key" "/etc/odgm-tls/tls.key") -}}
{{- end -}}
{{- $access := dict "users" $users "roles" .roles "certificates" .certificates -}}
{{- $zenoh := dict "config" (dict "transport" (dict "link" (dict "tls" $tls))) -}}
{{- $config = mustMergeOverwrite $config (dict "access" $access "zenoh" $zenoh) -}}
{{- end -}}
{{- end -}}
{{- toYaml $config -}}
{{- end -}}

{{/* Environment variables shared by all nodes and by the configuration check. */}}
{{- define "odgm.environment" -}}
{{- $name := include "odgm.fullname" . -}}
{{- $protocol := include "odgm.protocol" . -}}
- { name: ODGM_CLUSTER__LISTEN, value: '["tcp/{{ .Values.listenAddress }}:{{ .Values.ports.cluster }}"]' }
- { name: ODGM_CLUSTER__PEERS, value: {{ include "odgm.endpoints" (list . .Values.ports.cluster "tcp") | squote }} }
- { name: ODGM_CLUSTER__BOOTSTRAP, value: {{ printf "%s-0" $name }} }
- { name: ODGM_CLUSTER__AUTO_JOIN, value: "true" }
{{- with (.Values.config.cluster).upgrade }}
# Not in the configuration file, where it would keep an earlier image from starting.
- { name: ODGM_UPGRADE, value: {{ . | quote }} }
{{- end }}
{{- if .Values.clusterSecret.name }}
- { name: ODGM_CLUSTER__SECRET_FILE, value: /etc/odgm-secret/secret }
{{- else if .Values.access.enabled }}
- { name: ODGM_CLUSTER__SECRET_FILE, value: /etc/odgm-access/cluster-secret }
{{- end }}
# For `kubectl exec`.
{{- if .Values.access.enabled }}
- { name: ODGM_CONNECT, value: "tls/$(ODGM_NODE__NAME).{{ $name }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:{{ .Values.ports.client }}" }
{{- include "odgm.login" . | nindent 0 }}
{{- else }}
- { name: ODGM_CONNECT, value: "tcp/127.0.0.1:{{ .Values.ports.client }}" }
{{- end }}
{{- if .Values.httpToken.name }}
- { name: ODGM_HTTP__TOKEN_FILE, value: /etc/odgm-http/token }
{{- end }}
{{- if (.Values.httpTls).secret }}
- { name: ODGM_HTTP__CERTIFICATE_FILE, value: /etc/odgm-https/tls.crt }
- { name: ODGM_HTTP__KEY_FILE, value: /etc/odgm-https/tls.key }
{{- end }}
- { name: ODGM_ZENOH__LISTEN, value: '["{{ $protocol }}/{{ .Values.listenAddress }}:{{ .Values.ports.client }}"{{ if include "odgm.usesQuic" . }}, "quic/{{ .Values.listenAddress }}:{{ .Values.ports.client }}"{{ end }}]' }
- { name: ODGM_ZENOH__CONNECT, value: {{ include "odgm.endpoints" (list . .Values.ports.client $protocol) | squote }} }
- { name: ODGM_HTTP__LISTEN, value: "{{ .Values.listenAddress }}:{{ .Values.ports.http }}" }
{{- with .Values.extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* Settings with which the CLI logs in as `admin`, including in the nodes' own pods. */}}
{{- define "odgm.login" -}}
- { name: ODGM_USER, value: admin }
- { name: ODGM_PASSWORD_FILE, value: /etc/odgm-access/admin }
- { name: ODGM_CACERT, value: /etc/odgm-tls/ca.crt }
{{- if .Values.access.certificates }}
- { name: ODGM_CERT, value: /etc/odgm-tls/tls.crt }
- { name: ODGM_KEY, value: /etc/odgm-tls/tls.key }
{{- end }}
{{- end -}}

{{- define "odgm.loginMounts" -}}
- { name: access, mountPath: /etc/odgm-access, readOnly: true }
- { name: tls, mountPath: /etc/odgm-tls, readOnly: true }
{{- end -}}

{{- define "odgm.loginVolumes" -}}
- { name: access, secret: { secretName: {{ include "odgm.fullname" . }}-access, defaultMode: 288 } }
- { name: tls, secret: { secretName: {{ include "odgm.tlsSecret" . | quote }}, defaultMode: 288 } }
{{- end -}}

{{- define "odgm.tlsSecret" -}}
{{ default (printf "%s-tls" (include "odgm.fullname" .)) .Values.access.tls.secret }}
{{- end -}}

{{/* Aborts an installation or upgrade if `access` is incomplete or a referenced Secret lacks a key. An upgrade also aborts if
the Secret is missing, because pods would wait for it; an installation allows it to be created later. Helm queries the cluster; `helm template` does not. */}}
{{- define "odgm.checkSecrets" -}}
{{- $needed := list (list "clusterSecret" .Values.clusterSecret.name (list .Values.clusterSecret.key)) (list "httpToken" .Values.httpToken.name (list .Values.httpToken.key)) (list "httpTls" (.Values.httpTls).secret (list "tls.crt" "tls.key")) -}}
{{- with .Values.access -}}
{{- if .enabled -}}
{{- if and .users (not .passwords) }}{{ fail "access.users need access.passwords, the name of a Secret with their passwords" }}{{ end -}}
{{- if and .certificates (not .tls.secret) (not .tls.issuer) }}{{ fail "access.certificates need access.tls.secret or access.tls.issuer: the authority that the chart makes signs no clients" }}{{ end -}}
{{- $needed = concat $needed (list (list "access.passwords" .passwords (keys .users | sortAlpha)) (list "access.tls.secret" .tls.secret (list "ca.crt" "tls.crt" "tls.key"))) -}}
{{- end -}}
{{- end -}}
{{- $runs := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "odgm.fullname" .) -}}
{{- range $needed -}}
{{- $value := index . 0 -}}{{- $name := index . 1 -}}
{{- if $name -}}
{{- $secret := lookup "v1" "Secret" $.Release.Namespace $name -}}
{{- if and $runs (not $secret) }}{{ fail (printf "%s: there is no Secret %s in namespace %s" $value $name $.Release.Namespace) }}{{ end -}}
{{- range $key := index . 2 -}}
{{- if and $secret (not (hasKey (default dict $secret.data) $key)) }}{{ fail (printf "%s: the Secret %s has no key %s" $value $name $key) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Settings shared by the pods and containers of Jobs. */}}
{{- define "odgm.jobPod" -}}
restartPolicy: Never
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The service account of a Job that uses the Kubernetes API. */}}
{{- define "odgm.jobAccount" -}}
{{- if include "odgm.usesApi" . -}}
serviceAccountName: {{ include "odgm.fullname" . }}-hooks
{{- else -}}
automountServiceAccountToken: false
{{- end -}}
{{- end -}}

{{- define "odgm.hookAccountMetadata" -}}
name: {{ include "odgm.fullname" . }}-hooks
labels: {{- include "odgm.labels" . | nindent 2 }}
annotations:
  helm.sh/hook: pre-install,pre-upgrade,pre-rollback
  helm.sh/hook-weight: "-1"
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end -}}

{{/* Not empty under `helm template`. Its output may go to `kubectl apply`, which ignores hooks and cannot change a Job, so
each set of values gets separate Jobs, which expire. Only names depend on this. */}}
{{- define "odgm.isRenderedOffline" -}}
{{- if not (or .Release.IsUpgrade (lookup "v1" "ServiceAccount" .Release.Namespace "default")) }}yes{{ end -}}
{{- end -}}

{{/* Argument: a list of the root context and the purpose of the Job. */}}
{{- define "odgm.jobName" -}}
{{- $root := index . 0 -}}
{{ include "odgm.fullname" $root }}-{{ index . 1 }}
{{- if include "odgm.isRenderedOffline" $root }}-{{ list $root.Values $root.Chart.Version | toJson | sha256sum | trunc 8 }}{{ end -}}
{{- end -}}

{{- define "odgm.jobExpiry" -}}
ttlSecondsAfterFinished: {{ ternary 600 86400 (eq (include "odgm.isRenderedOffline" .) "yes") }}
{{- end -}}

{{- define "odgm.jobContainer" -}}
image: {{ include "odgm.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
# Uses the limits of the nodes, because the checked configuration must fit into their memory.
resources:
  requests: { cpu: 10m, memory: 16Mi }
  {{- with .Values.resources.limits }}
  limits: {{- toYaml . | nindent 4 }}
  {{- end }}
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
{{- end -}}

{{/* The same for a Job that is a client of the nodes. */}}
{{- define "odgm.clientContainer" -}}
{{ include "odgm.jobContainer" . }}
{{- if .Values.access.enabled }}
env: {{- include "odgm.login" . | nindent 2 }}
volumeMounts: {{- include "odgm.loginMounts" . | nindent 2 }}
{{- end }}
{{- end -}}
