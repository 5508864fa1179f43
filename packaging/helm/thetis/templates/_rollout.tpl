{{/* Not empty if the release exists and none of its pods is ready, as after a failed first install. */}}
{{- define "thetis.isDown" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "thetis.name" .) }}
  {{- if not (dig "status" "readyReplicas" 0 .) }}true{{ end }}
{{- end }}
{{- end }}
