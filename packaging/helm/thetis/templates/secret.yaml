{{- if not .Values.cluster.secret }}
{{- $name := printf "%s-cluster" (include "thetis.name" .) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "thetis.labels" . | nindent 4 }}
# A pod with another secret could not rejoin the others.
immutable: true
data:
  secret: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "secret" (randAlphaNum 48 | b64enc) }}
{{- end }}
