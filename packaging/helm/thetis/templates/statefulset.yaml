{{- $secrets := include "thetis.secrets" . | fromYaml }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tls.secret) }}
{{- /* /health also fails for faults that all nodes share, and a liveness probe ignores the disruption budget. */}}
{{- $alive := ternary "/ready" "/health" (empty (.Values.liveness).restartFailing) }}
{{- $persistent := dig "persistent" true .Values.storage }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "thetis.name" . }}
  labels: {{- include "thetis.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "thetis.name" . }}-nodes
  replicas: {{ .Values.replicas }}
  # No node is ready before others run. Updates still go pod by pod.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    {{- if include "thetis.isDown" . }}
    # Without this, a pod that is deleted before its turn may return with the former values.
    rollingUpdate: {partition: 0}
    {{- end }}
  minReadySeconds: {{ .Values.rollout.minReadySeconds }}
  selector:
    matchLabels: {{- include "thetis.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "thetis.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        # Not in a ConfigMap: a wrong setting must reach only the first pod of a rollout.
        thetis/settings: {{ include "thetis.settingsFile" . | quote }}
        {{- with (.Values.apply).state }}
        thetis/state: {{ quote . }}
        {{- end }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # Their variables, such as THETIS_PORT, would look like settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ .Values.rollout.terminationGracePeriodSeconds }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key, $value := pick .Values "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- with include "thetis.affinity" . | fromYaml }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "thetis.selector" . | nindent 14 }}
      containers:
        - name: thetis
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve]
          env:
            - name: THETIS_CONFIG
              value: /etc/thetis/settings/thetis.toml
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            {{- range $key, $value := include "thetis.ownSettings" . | fromYaml }}
            - name: THETIS_{{ $key | replace "." "_" | upper }}
              value: {{ quote $value }}
            {{- end }}
            {{- if .Values.auth.secret }}
            # For commands under `kubectl exec`.
            - name: THETIS_LOGIN
              value: /etc/thetis/auth/login
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: cluster, containerPort: 9300}
            {{- range $name, $port := include "thetis.ports" . | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
            {{- if .Values.external.domain }}
            - {name: external, containerPort: 9094}
            {{- end }}
          startupProbe:
            httpGet: {path: {{ $alive }}, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 5
            # A node may recover or wait for others for any time. Meanwhile /health succeeds, but /ready fails.
            failureThreshold: {{ if (.Values.liveness).restartFailing }}150{{ else }}1000000000{{ end }}
          livenessProbe:
            httpGet: {path: {{ $alive }}, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /caught-up, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: settings, mountPath: /etc/thetis/settings, readOnly: true}
            {{- range $name, $_ := $secrets }}
            - {name: {{ $name }}, mountPath: /etc/thetis/{{ $name }}, readOnly: true}
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- if not $persistent }}
        - name: data
          emptyDir: {sizeLimit: {{ .Values.storage.size }}}
        {{- end }}
        - name: settings
          downwardAPI:
            items:
              - path: thetis.toml
                fieldRef: {fieldPath: "metadata.annotations['thetis/settings']"}
              {{- if (.Values.apply).state }}
              - path: state.toml
                fieldRef: {fieldPath: "metadata.annotations['thetis/state']"}
              {{- end }}
        {{- range $name, $secret := $secrets }}
        - name: {{ $name }}
          secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if $persistent }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
  {{- end }}
