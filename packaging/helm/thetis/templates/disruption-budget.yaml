apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "thetis.name" . }}
  labels: {{- include "thetis.labels" . | nindent 4 }}
spec:
  # Also in a large cluster: any two nodes may have two of a shard's three replicas.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "thetis.selector" . | nindent 6 }}
