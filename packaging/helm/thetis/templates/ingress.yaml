{{- if (.Values.ingress).enabled }}
{{- $ingress := .Values.ingress }}
{{- $host := required "the ingress needs a host name; set ingress.host" $ingress.host }}
{{- if not (or .Values.auth.secret $ingress.allowAnonymous) }}
{{- fail "the ingress would let anyone read and delete all records; set auth.secret, or ingress.allowAnonymous=true" }}
{{- end }}
{{- $annotations := deepCopy ($ingress.annotations | default dict) }}
{{- if .Values.tls.secret }}
{{- $annotations = merge $annotations (dict "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS") }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "thetis.name" . }}
  labels: {{- include "thetis.labels" . | nindent 4 }}
  {{- with $annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tlsSecret }}
  tls:
    - hosts: [{{ quote $host }}]
      secretName: {{ quote . }}
  {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ include "thetis.name" . }}
                port: {name: admin}
{{- end }}
