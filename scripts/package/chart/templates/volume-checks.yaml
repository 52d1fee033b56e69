{{- /* Renders nothing. It rejects values that don't match the existing volumes before any resource changes. */}}
{{- $name := include "etchd.fullname" . }}
{{- $namespace := .Release.Namespace }}

{{- /*
A renamed StatefulSet would start an empty cluster on new volumes. The etchd/chart annotation tells several
subcharts of one release apart. Chart 0.5.0 did not set it.
*/}}
{{- if .Release.IsUpgrade }}
{{- $chart := dir .Template.BasePath }}
{{- range (lookup "apps/v1" "StatefulSet" $namespace "").items }}
{{- $isEtchd := .spec.volumeClaimTemplates | toJson | contains "etchd/members" }}
{{- $sameRelease := eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
{{- $sameChart := eq (dig "annotations" "etchd/chart" $chart .metadata) $chart }}
{{- $sameSelector := include "etchd.memberLabels" $ | fromYaml | deepEqual .spec.selector.matchLabels }}
{{- if and $isEtchd $sameRelease $sameChart (not $sameSelector) }}
{{- fail (printf "the chart can't change nameOverride or fullnameOverride of %s: see docs/kubernetes.md#what-an-upgrade-cant-change" .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}

{{- /*
On Bitnami's volumes, members under other DNS names would convert the data and then find no quorum, and additional
members would bootstrap a second, empty cluster behind the same Service.
*/}}
{{- if not (lookup "v1" "ConfigMap" $namespace (print $name "-formed")) }}
{{- $labels := lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-0" $name) | dig "metadata" "labels" dict }}
{{- if and (eq (get $labels "app.kubernetes.io/name") "etcd") (ne (get $labels "app.kubernetes.io/component") "member") }}
{{- if not (.Values.service).headlessName }}
{{- fail (printf "data-%s-0 comes from another etcd chart, so set service.headlessName: see docs/helm-from-bitnami.md" $name) }}
{{- end }}
{{- range until (int .Values.members) }}
{{- if not (lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-%d" $name .)) }}
{{- fail (printf "data-%s-%d does not exist, so set members to the old cluster's size: see docs/helm-from-bitnami.md" $name .) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
