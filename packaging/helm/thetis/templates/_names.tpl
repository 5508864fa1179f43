{{/* Names, labels and ports that several resources share. */}}

{{/* Templates write (.Values.section).key where a section may be missing: `--reuse-values` keeps the defaults of an older chart. */}}

{{/* Not the chart's name: an alias changes that, and would rename an installed release. */}}
{{- define "thetis.appName" -}}
{{ .Values.nameOverride | default "thetis" }}
{{- end }}

{{/* Short enough for the suffixes that Kubernetes and this chart append. */}}
{{- define "thetis.name" -}}
{{- $app := include "thetis.appName" . -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name $app) (contains $app .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 48 | trimSuffix "-" -}}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "thetis.domain" -}}
{{ include "thetis.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.cluster.domain }}
{{- end }}

{{/* The host that clients connect to first. */}}
{{- define "thetis.host" -}}
{{ include "thetis.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.cluster.domain }}
{{- end }}

{{/* Without a version: selectors and volume templates cannot change. */}}
{{- define "thetis.selector" -}}
app.kubernetes.io/name: {{ include "thetis.appName" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "thetis.labels" -}}
{{ include "thetis.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The ports for clients within Kubernetes. */}}
{{- define "thetis.ports" -}}
kafka: 9092
admin: 9600
{{- if .Values.registry.enabled }}
registry: 8081
{{- end }}
{{- if .Values.pulsar.enabled }}
pulsar: {{ if .Values.tls.secret }}6651{{ else }}6650{{ end }}
pulsar-http: {{ if .Values.tls.secret }}8443{{ else }}8080{{ end }}
{{- end }}
{{- end }}
