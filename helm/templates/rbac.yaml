{{- if include "odgm.usesApi" . }}
{{- $name := include "odgm.fullname" . }}
# A terminating pod checks whether its StatefulSet was scaled down.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "odgm.labels" . | nindent 4 }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "odgm.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ include "odgm.serviceAccountName" . | quote }}, namespace: {{ .Release.Namespace | quote }} }
---
# The service account of the Jobs. Under Helm it exists only while they run.
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "odgm.hookAccountMetadata" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "odgm.hookAccountMetadata" . | nindent 2 }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get, patch] }
  - { apiGroups: [""], resources: [services], resourceNames: [{{ $name }}], verbs: [get, patch] }
  - { apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}], verbs: [get] }
  {{- if .Values.access.enabled }}
  - { apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}-access, {{ $name }}-ca, {{ $name }}-tls], verbs: [get, patch] }
  # Kubernetes cannot restrict this verb by resource name.
  - { apiGroups: [""], resources: [secrets], verbs: [create] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "odgm.hookAccountMetadata" . | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-hooks }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-hooks, namespace: {{ .Release.Namespace | quote }} }
{{- end }}
