{{- if and (contains "DualStack" (.Values.ipFamilyPolicy | default "")) (not .Values.ipv6) }}
{{- fail "with a dual-stack ipFamilyPolicy, clients may connect over IPv6; set ipv6=true" }}
{{- end }}
{{- $name := include "thetis.name" . -}}
# Clients connect here first, and reach a pod that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "thetis.labels" . | nindent 4 }}
spec:
  {{- with .Values.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  selector: {{- include "thetis.selector" . | nindent 4 }}
  ports:
    {{- range $protocol, $port := include "thetis.ports" . | fromYaml }}
    - {name: {{ $protocol }}, port: {{ $port }}, targetPort: {{ $protocol }}}
    {{- end }}
---
# Gives each pod its name in DNS.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{- include "thetis.labels" . | nindent 4 }}
spec:
  clusterIP: None
  {{- with .Values.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  # Nodes need each other to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "thetis.selector" . | nindent 4 }}
  ports:
    - {name: cluster, port: 9300, targetPort: cluster}
{{- if .Values.external.domain }}
{{- range until (int .Values.replicas) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ . }}-external
  labels: {{- include "thetis.labels" $ | nindent 4 }}
  annotations:
    external-dns.alpha.kubernetes.io/hostname: {{ $name }}-{{ . }}.{{ $.Values.external.domain }}
    {{- with $.Values.external.annotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  type: LoadBalancer
  {{- with $.Values.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  # Keeps the addresses of clients, which ACLs can name.
  externalTrafficPolicy: Local
  # A node may lead one shard while it catches up on another.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ . }}
  ports:
    - {name: kafka, port: 9094, targetPort: external}
{{- end }}
{{- end }}
