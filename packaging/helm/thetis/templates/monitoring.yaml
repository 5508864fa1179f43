{{- $name := include "thetis.name" . }}
{{- $job := printf "thetis/%s/%s" .Release.Namespace .Release.Name }}
{{- with .Values.nameOverride }}
{{- $job = printf "%s/%s" $job . }}
{{- end }}
{{- $labels := merge (include "thetis.labels" . | fromYaml) .Values.monitoring.labels }}
{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "thetis.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        # The address of a pod changes with each restart.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- if .Values.auth.secret }}
      {{- $login := required "with auth.secret, Prometheus needs a login; set monitoring.loginSecret" .Values.monitoring.loginSecret }}
      basicAuth:
        username: {name: {{ quote $login }}, key: username}
        password: {name: {{ quote $login }}, key: password}
      {{- end }}
      {{- if .Values.tls.secret }}
      scheme: https
      tlsConfig:
        serverName: {{ include "thetis.host" . }}
        {{- with .Values.monitoring.caSecret }}
        ca:
          secret: {name: {{ quote . }}, key: ca.crt}
        {{- end }}
      {{- end }}
{{- end }}
{{- if .Values.monitoring.rules }}
{{- if not .Values.monitoring.podMonitor }}
{{- fail "monitoring.rules watches the job of the chart's PodMonitor; set monitoring.podMonitor=true" }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec: {{- .Files.Get "monitoring/alerts.yml" | replace `job=~"thetis.*"` (printf "job=%q" $job) | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels: {{- include "thetis.labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  thetis.json: {{ .Files.Get "monitoring/dashboard.json" | quote }}
{{- end }}
