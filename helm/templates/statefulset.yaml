{{- $name := include "odgm.fullname" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "odgm.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicaCount }}
  minReadySeconds: {{ .Values.minReadySeconds }}
  # The initial members wait for each other, and after a full shutdown a quorum must start together.
  podManagementPolicy: Parallel
  updateStrategy: { type: RollingUpdate }
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels: {{- include "odgm.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "odgm.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        odgm-config: {{ include "odgm.config" . | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "odgm.serviceAccountName" . | quote }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "odgm.selectorLabels" . | nindent 20 }}
        {{- end }}
      topologySpreadConstraints:
        {{- if .Values.topologySpreadConstraints }}
        {{- toYaml .Values.topologySpreadConstraints | nindent 8 }}
        {{- else }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "odgm.selectorLabels" . | nindent 14 }}
        {{- end }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.initContainers }}
      initContainers: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: odgm
          image: {{ include "odgm.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [start, --config, /etc/odgm/odgm.yaml]
          env:
            - name: ODGM_NODE__NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: ODGM_NODE__DATA_DIR, value: /var/lib/odgm/data }
            # A pod that starts on the volume claim of a removed node joins as a new node.
            - name: ODGM_NODE__INSTALLATION
              valueFrom: { fieldRef: { fieldPath: metadata.uid } }
            {{- if not (dig "node" "zone" "" .Values.config) }}
            # Kubernetes 1.35 and later copies this label from the machine; otherwise it is empty, which means no zone.
            - name: ODGM_NODE__ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- end }}
            # Not stored in the pod template, because scaling would then restart every pod.
            - name: ODGM_CLUSTER__EXPECTED_NODES
              valueFrom: { configMapKeyRef: { name: {{ $name }}, key: expectedNodes } }
            {{- include "odgm.environment" . | nindent 12 }}
          ports:
            # After a rollback, the Services and the NetworkPolicy of chart 0.1.0 select the QUIC ports by these names.
            # Later charts use numbers. Each number is listed once, because Kubernetes merges this list by number.
            {{- $protocol := include "odgm.usesQuic" . | empty | ternary "TCP" "UDP" }}
            - { name: client, containerPort: {{ .Values.ports.client }}, protocol: {{ $protocol }} }
            - { name: cluster, containerPort: {{ .Values.ports.cluster }}, protocol: {{ $protocol }} }
            - { name: http, containerPort: {{ .Values.ports.http }} }
          startupProbe:
            httpGet: { path: /livez, port: http{{ if (.Values.httpTls).secret }}, scheme: HTTPS{{ end }} }
            terminationGracePeriodSeconds: {{ min 60 .Values.terminationGracePeriodSeconds }}
            {{- toYaml .Values.probes.startup | nindent 12 }}
          livenessProbe:
            httpGet: { path: /livez, port: http{{ if (.Values.httpTls).secret }}, scheme: HTTPS{{ end }} }
            terminationGracePeriodSeconds: {{ min 60 .Values.terminationGracePeriodSeconds }}
            {{- toYaml .Values.probes.liveness | nindent 12 }}
          readinessProbe:
            httpGet: { path: {{ if .Values.probes.requireMajority }}"/readyz?majority"{{ else }}/readyz{{ end }}, port: http{{ if (.Values.httpTls).secret }}, scheme: HTTPS{{ end }} }
            {{- toYaml .Values.probes.readiness | nindent 12 }}
          # Kubernetes removes the pod from the client service now, but the change takes time to reach every machine.
          {{- if include "odgm.usesApi" . }}
          # After a scale-down the node also leaves the cluster before it stops.
          lifecycle:
            preStop:
              exec:
                command: [odgm, kubernetes, pre-stop, --delay={{ .Values.preStopSeconds }}, --connect, {{ include "odgm.clientEndpoint" . }}]
          {{- else if and .Values.preStopSeconds (semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version) }}
          lifecycle: { preStop: { sleep: { seconds: {{ .Values.preStopSeconds }} } } }
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/odgm }
            - { name: config, mountPath: /etc/odgm, readOnly: true }
            # For `odgm snapshot` and `odgm doctor`.
            - { name: tmp, mountPath: /tmp }
            {{- if include "odgm.usesApi" . }}
            - { name: kubernetes-api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
            {{- end }}
            {{- if .Values.clusterSecret.name }}
            - { name: secret, mountPath: /etc/odgm-secret, readOnly: true }
            {{- end }}
            {{- if .Values.access.enabled }}
            {{- include "odgm.loginMounts" . | nindent 12 }}
            {{- end }}
            {{- if and .Values.access.enabled .Values.access.passwords }}
            - { name: passwords, mountPath: /etc/odgm-passwords, readOnly: true }
            {{- end }}
            {{- if .Values.httpToken.name }}
            - { name: http-token, mountPath: /etc/odgm-http, readOnly: true }
            {{- end }}
            {{- if (.Values.httpTls).secret }}
            - { name: http-tls, mountPath: /etc/odgm-https, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - {{- include "odgm.configVolume" . | nindent 10 }}
        - name: tmp
          emptyDir: {}
        {{- if include "odgm.usesApi" . }}
        # Not mounted automatically, so that other containers of the pod do not get the token.
        - name: kubernetes-api
          projected:
            sources:
              - serviceAccountToken: { path: token, expirationSeconds: 86400 }
              - configMap: { name: kube-root-ca.crt, items: [{ key: ca.crt, path: ca.crt }] }
              - downwardAPI: { items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }] }
        {{- end }}
        {{- if .Values.clusterSecret.name }}
        - name: secret
          secret:
            secretName: {{ .Values.clusterSecret.name | quote }}
            defaultMode: 288
            items: [{ key: {{ .Values.clusterSecret.key | quote }}, path: secret }]
        {{- end }}
        {{- if .Values.access.enabled }}
        {{- include "odgm.loginVolumes" . | nindent 8 }}
        {{- end }}
        {{- if and .Values.access.enabled .Values.access.passwords }}
        - { name: passwords, secret: { secretName: {{ .Values.access.passwords | quote }}, defaultMode: 288 } }
        {{- end }}
        {{- if .Values.httpToken.name }}
        - name: http-token
          secret:
            secretName: {{ .Values.httpToken.name | quote }}
            defaultMode: 288
            items: [{ key: {{ .Values.httpToken.key | quote }}, path: token }]
        {{- end }}
        {{- with (.Values.httpTls).secret }}
        - { name: http-tls, secret: { secretName: {{ . | quote }}, defaultMode: 288 } }
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {{- include "odgm.selectorLabels" . | nindent 10 }}
      spec:
        accessModes: {{- toYaml .Values.persistence.accessModes | nindent 10 }}
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
