{{- /* Refuses upgrades that could take two nodes out at once, or leave the volumes behind. Renders nothing. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "thetis.name" .) }}
  {{- $present := int .spec.replicas }}
  {{- $wanted := int $.Values.replicas }}
  {{- $ready := int (dig "status" "readyReplicas" 0 .) }}

  {{- /* Kubernetes stops the last pod even while an earlier one is down. With no pod ready, there is nothing to protect. */}}
  {{- if and (gt $ready 0) (lt $ready $present) (not $.Values.rollout.allowUnready) }}
    {{- fail (printf "only %d of %d pods are ready, and an upgrade may stop another; wait, or set rollout.allowUnready=true" $ready $present) }}
  {{- end }}

  {{- if lt $wanted (sub $present 1) }}
    {{- fail (printf "going from %d to %d replicas stops several nodes at once; decommission and remove one at a time" $present $wanted) }}
  {{- end }}
{{- end }}

{{- /* The names of the volumes follow from the name of the StatefulSet. */}}
{{- if .Release.IsUpgrade }}
  {{- $name := include "thetis.name" . }}
  {{- $selector := include "thetis.selector" . | fromYaml }}
  {{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
    {{- if and (ne .metadata.name $name) (deepEqual .spec.selector.matchLabels $selector) }}
      {{- fail (printf "renaming %s to %s would start an empty cluster; set fullnameOverride=%s" .metadata.name $name .metadata.name) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* Without volumes, nothing that was acknowledged may depend on the pods. */}}
{{- if not (dig "persistent" true .Values.storage) }}
  {{- if hasKey (include "thetis.ownSettings" . | fromYaml) "cluster.join" }}
    {{- fail "storage.persistent=false would lose the metadata with the pods; set settings.metadata.url" }}
  {{- end }}
  {{- $profile := or (get .Values.settings "topic.profile") (dig "topic" "profile" "WAL_ONLY" .Values.settings) }}
  {{- if not (regexMatch "^(OBJECT_WAL_|BOOKKEEPER_|WAL_SYNC_OBJECT$)" (upper $profile)) }}
    {{- fail (printf "storage.persistent=false would lose records of the profile %s with the pods; set settings.topic.profile, for example to OBJECT_WAL_SYNC_OBJECT" $profile) }}
  {{- end }}
{{- end }}
