{{- if (.Values.networkPolicy).enabled }}
{{- $policy := .Values.networkPolicy }}
{{- /* `--reuse-values` after an older chart leaves out the defaults, which would block all clients. */}}
{{- range list "clients" "admin" "external" }}
{{- if not (hasKey $policy .) }}
{{- fail (printf "networkPolicy.%s is missing; set it to a list, or upgrade without --reuse-values" .) }}
{{- end }}
{{- end }}
{{- $ports := include "thetis.ports" . | fromYaml }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "thetis.name" . }}
  labels: {{- include "thetis.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "thetis.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # All ports: commands under `kubectl exec` connect to the other nodes as clients.
    - from:
        - podSelector:
            matchLabels: {{- include "thetis.selector" . | nindent 14 }}
    {{- /* An empty list must give no rule, because a rule with an empty `from` allows all sources. */}}
    {{- with $policy.clients }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        {{- range omit $ports "admin" }}
        - port: {{ . }}
        {{- end }}
    {{- end }}
    {{- with $policy.admin }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - port: {{ $ports.admin }}
    {{- end }}
    {{- if and .Values.external.domain $policy.external }}
    - from: {{- toYaml $policy.external | nindent 8 }}
      ports:
        - port: 9094
    {{- end }}
    {{- with $policy.extraRules }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
