{{/* The value `affinity`, and the rule of `onePodPerMachine` in addition to its rules. */}}
{{- define "thetis.affinity" -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) }}
{{- if .Values.onePodPerMachine }}
  {{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
  {{- $pods := dict "matchLabels" (include "thetis.selector" . | fromYaml) }}
  {{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $pods }}
  {{- $anti := $affinity.podAntiAffinity | default dict }}
  {{- $_ := set $anti $required (append (get $anti $required | default list) $rule) }}
  {{- $_ := set $affinity "podAntiAffinity" $anti }}
{{- end }}
{{- toYaml $affinity }}
{{- end }}
